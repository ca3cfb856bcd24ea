using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>
/// A number over the steps of a run, in buckets that each keep the extremes. They become wider as the run goes on, so that there are never
/// more than so many.
/// </summary>
/// <param name="capacity">The most buckets.</param>
/// <param name="start">The first step of the first bucket; steps before it are left out.</param>
/// <param name="width">How many steps a bucket has at first.</param>
internal sealed class MetricSeries(int capacity, long start = 0, long width = 1)
{
    private MetricBucket[] buckets = [];
    private int count;

    /// <summary>The present number of steps in a bucket.</summary>
    public long Width { get; private set; } = width;

    /// <summary>The sum of all values.</summary>
    public double Sum { get; private set; }

    /// <summary>The buckets so far, also those that nothing is in.</summary>
    public ReadOnlySpan<MetricBucket> Buckets => buckets.AsSpan(0, count);

    /// <summary>Adds the value of a step.</summary>
    public void Add(long step, float value) => Add(step, step, new MetricBucket(value));

    /// <summary>Adds the same mean and extremes for each of the steps <paramref name="first"/> to <paramref name="last"/>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(long first, long last, MetricBucket value)
    {
        first = Math.Max(first, start);
        if (last < first) return;
        long end = (last - start) / Width;
        for (; end >= capacity; end /= 2) Widen();
        if (end >= buckets.Length) Array.Resize(ref buckets, (int)Math.Min(capacity, Math.Max(end + 1, 2L * buckets.Length)));
        count = Math.Max(count, (int)end + 1);
        Sum += (double)value.Mean * (last - first + 1);
        for (long at = first == last ? end : (first - start) / Width; at <= end; at++)
        {
            long through = at == end ? last : start + ((at + 1) * Width) - 1;
            buckets[at].Add(value with { Count = (int)(through - first + 1) });
            first = through + 1;
        }
    }

    /// <summary>Adds what is here to other buckets.</summary>
    /// <param name="others">The buckets.</param>
    /// <param name="first">The first step of the first of them.</param>
    /// <param name="othersWidth">How many steps each has; not fewer than <see cref="Width"/>.</param>
    public void AddTo(Span<MetricBucket> others, long first, long othersWidth)
    {
        int from = (int)Math.Clamp((first - start) / Width, 0, count);
        for (int i = from; i < count; i++)
        {
            long step = start + (i * Width);
            if (step < first) continue;
            long at = (step - first) / othersWidth;
            if (at >= others.Length) break;
            others[(int)at].Add(buckets[i]);
        }
    }

    private void Widen()
    {
        for (int i = 0; i < count; i++)
        {
            MetricBucket bucket = buckets[i];
            buckets[i] = default;
            buckets[i / 2].Add(bucket);
        }

        count = (count + 1) / 2;
        Width *= 2;
    }
}

/// <summary>The values of some steps.</summary>
/// <param name="Low">The smallest.</param>
/// <param name="High">The largest.</param>
/// <param name="Mean">Their mean.</param>
/// <param name="Count">How many there are; 0 for none.</param>
[StructLayout(LayoutKind.Auto)]
internal record struct MetricBucket(float Low, float High, float Mean, int Count)
{
    public MetricBucket(float value) : this(value, value, value, 1) { }

    public void Add(in MetricBucket other)
    {
        if (other.Count == 0) return;
        if (Count == 0)
        {
            this = other;
            return;
        }

        Low = MathF.Min(Low, other.Low);
        High = MathF.Max(High, other.High);
        Count += other.Count;
        Mean += (float)(((double)other.Mean - Mean) * other.Count / Count);
    }
}
