namespace Skein.Federated.Statistics;

/// <summary>
/// Finds a number column's histogram without knowing its range, from counts that add up over devices. Each of at most eight steps divides
/// some buckets of float32 by their next four bits. Not thread-safe.
/// </summary>
/// <remarks>
/// Every number is located to an eighth of a power of two. A bucket with <c>min_count</c> rows may be divided into 16 again, down to one
/// value.
/// </remarks>
/// <param name="column">The column.</param>
/// <param name="minimumCount">The values that a bucket needs to be divided beyond an eighth of a power of two.</param>
internal sealed class HistogramSearch(string column, int minimumCount)
{
    // Quantiles need narrow buckets where many values are, and the limits of extreme values need them at both ends.
    private const int Parts = 16, Quantiles = 32, EndBuckets = 3;
    private const long CoarseWidth = 1 << 20, InfinityBits = 0x7F80_0000, MostValues = 1L << 40;

    private readonly List<Bucket> settled = [];
    private Bucket[] open = [new(int.MinValue, 1L << 32, 0)];

    public string Column => column;

    /// <summary>The number of <see cref="Sums"/>; 0 once the histogram is complete.</summary>
    public int Length => open.Length * (Parts + 1);

    /// <summary>The counts of the next step, which the same devices must answer.</summary>
    public IEnumerable<ColumnSum> Sums =>
        from bucket in open
        from part in Enumerable.Range(0, Parts + 1)
        select new ValueCount(column) { Below = ValueOf(bucket.Start + (bucket.Width / Parts * part)) };

    public HistogramBucket[] Result =>
    [
        .. from bucket in settled
           orderby bucket.Start
           select new HistogramBucket(ValueOf(bucket.Start), ValueOf(bucket.Start + bucket.Width - 1), bucket.Count),
    ];

    /// <summary>Completes a step with the totals of its <see cref="Sums"/>.</summary>
    public void Apply(ReadOnlySpan<long> below)
    {
        long width = open[0].Width / Parts;
        foreach (Bucket parent in open)
        {
            for (int part = 0; part < Parts; part++)
            {
                long count = Math.Min(below[part + 1] - below[part], MostValues);
                if (count > 0) settled.Add(new(parent.Start + (width * part), width, count));
            }

            below = below[(Parts + 1)..];
        }

        long total = settled.Sum(static bucket => bucket.Count);
        Bucket[] frequent = [.. settled.Where(bucket => bucket.Count >= minimumCount).OrderBy(static bucket => bucket.Start)];
        IEnumerable<Bucket> wanted = width > CoarseWidth
            ? settled
            : frequent.Where((bucket, at) => bucket.Count > total / Quantiles || at < EndBuckets || at >= frequent.Length - EndBuckets);
        open = [.. wanted.Where(bucket => bucket.Width == width && width > 1)];
        foreach (Bucket bucket in open) settled.Remove(bucket);
    }

    // A key is the bits of a value's magnitude, with the value's sign.
    private static float ValueOf(long key) =>
        Math.Sign(key) * BitConverter.Int32BitsToSingle((int)Math.Min(Math.Abs(key), InfinityBits - 1));

    private readonly record struct Bucket(long Start, long Width, long Count);
}
