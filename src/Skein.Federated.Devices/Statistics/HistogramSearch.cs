namespace Skein.Federated.Devices.Statistics;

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
/// <param name="isShort">Whether it usually ends after four steps, with the sums of <see cref="SurveyAudience.Fleet"/>.</param>
internal sealed class HistogramSearch(string column, int minimumCount, bool isShort)
{
    // Quantiles need narrow buckets where many values are, and the limits of extreme values need them at both ends.
    private const int Quantiles = 32, EndBuckets = 3;

    // A short search ends with buckets of 2^-11 of their value, unless a standard deviation spans too few of them.
    private const int FineWidth = 1 << 12, BucketsPerDeviation = 64;
    private const long CoarseWidth = 1 << 20, InfinityBits = 0x7F80_0000, MaxValues = 1L << 40;

    private readonly List<Bucket> settled = [];
    private Bucket[] open = [new(int.MinValue, 1L << 32, 0)];

    public string Column => column;

    /// <summary>The total length of the <see cref="Sums"/>; 0 once the histogram is complete.</summary>
    public int Length => open.Length * Stride;

    /// <summary>The counts of the next step, which the same devices should answer.</summary>
    public IEnumerable<ColumnSum> Sums => isShort
        ? [new BucketCounts(column, Array.ConvertAll(open, static bucket => (int)bucket.Start), Parts, (int)(open[0].Width / Parts))]
        : from bucket in open
          from part in Enumerable.Range(0, Stride)
          select new ValueCount(column) { Below = ValueOf(bucket.Start + (bucket.Width / Parts * part)) };

    public HistogramBucket[] Result =>
    [
        .. from bucket in settled
           orderby bucket.Start
           select new HistogramBucket(ValueOf(bucket.Start), ValueOf(bucket.Start + bucket.Width - 1), bucket.Count),
    ];

    private int Parts => isShort && open is [{ Width: > CoarseWidth }, ..] ? 64 : 16;

    private int Stride => isShort ? Parts : Parts + 1;

    /// <summary>Completes a step with the totals of its <see cref="Sums"/>, and the column's standard deviation.</summary>
    public void Apply(ReadOnlySpan<long> totals, double deviation)
    {
        long width = open[0].Width / Parts;
        foreach (Bucket parent in open)
        {
            for (int part = 0; part < Parts; part++)
            {
                long count = Math.Min(isShort ? totals[part] : totals[part + 1] - totals[part], MaxValues);
                if (count > 0) settled.Add(Round(new(parent.Start + (width * part), width, count), deviation));
            }

            totals = totals[Stride..];
        }

        long total = settled.Sum(static bucket => bucket.Count);
        Bucket[] frequent = [.. settled.Where(bucket => bucket.Count >= minimumCount).OrderBy(static bucket => bucket.Start)];
        IEnumerable<Bucket> wanted = width > CoarseWidth
            ? settled
            : frequent.Where((bucket, at) => bucket.Count > total / Quantiles || at < EndBuckets || at >= frequent.Length - EndBuckets);
        open = [.. wanted.Where(bucket => bucket.Width == width && width > 1)];
        foreach (Bucket bucket in open) settled.Remove(bucket);
    }

    /// <summary>Returns the value of a key, which is the bits of the value's magnitude, with its sign.</summary>
    public static float ValueOf(long key) =>
        Math.Sign(key) * BitConverter.Int32BitsToSingle((int)Math.Min(Math.Abs(key), InfinityBits - 1));

    // A narrow bucket counts as its first value, which is exact for small integers. A range would give a constant a tiny spread.
    private Bucket Round(Bucket bucket, double deviation)
    {
        if (!isShort || bucket.Width > FineWidth) return bucket;
        double span = ValueOf(bucket.Start + bucket.Width) - ValueOf(bucket.Start);
        return span * BucketsPerDeviation <= deviation ? bucket with { Width = 1 } : bucket;
    }

    private readonly record struct Bucket(long Start, long Width, long Count);
}
