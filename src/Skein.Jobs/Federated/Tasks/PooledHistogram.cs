using Skein.Data.Preprocessing.Encoders;
using Skein.Federated.Devices.Statistics;

namespace Skein.Jobs.Federated.Tasks;

/// <summary>The histogram of a number column over all sites, and the part of it that a shared model may hold.</summary>
internal sealed class PooledHistogram
{
    private const int SketchValues = 1000;

    // With fewer values for each that is hidden, hiding both ends would also move the quartiles.
    private const int FewestPerHidden = 4;

    private readonly List<(float Value, long Count)> points = [];
    private readonly float floor = float.MinValue, ceiling = float.MaxValue;

    private PooledHistogram(HistogramBucket[] buckets, int minimumCount, int minimumGroups)
    {
        long total = buckets.Sum(static bucket => bucket.Count), below = 0;
        foreach ((float first, float last, long count) in buckets)
        {
            // A rare bucket can be wider than all others together. Its edge towards the median makes no ordinary value look extreme.
            bool isRare = count < minimumCount;
            long length = isRare ? 1 : Math.Clamp(count * SketchValues / total, 1, count);
            for (int point = 0; point < length; point++)
            {
                float value = !isRare ? first + ((last - first) / length * (point + 0.5f)) : 2 * below < total ? last : first;
                points.Add((value, (count + point) / length));
                below += points[^1].Count;
            }
        }

        HidesExtremes = minimumGroups > 1;
        if (!HidesExtremes) return;
        floor = FindValue(minimumGroups - 1);
        ceiling = Math.Max(floor, FindValue(total - minimumGroups));
    }

    public bool HidesExtremes { get; }

    /// <summary>Returns a column's histogram; null if it has none, or too few values to share any part of it.</summary>
    /// <param name="column">The pooled statistics, in which a site with groups counts those.</param>
    /// <param name="minimumCount">The schema's <c>min_count</c>.</param>
    /// <param name="minimumGroups">The number of values at each end that all count as the innermost of them.</param>
    public static PooledHistogram? Of(NumberStatistics column, int minimumCount, int minimumGroups)
    {
        if (column.Histogram is not [_, ..] buckets) return null;
        bool isTooSmall = minimumGroups > 1 && buckets.Sum(static bucket => bucket.Count) < (long)FewestPerHidden * minimumGroups;
        return isTooSmall ? null : new(buckets, minimumCount, minimumGroups);
    }

    /// <summary>Moves a value into the range that may be shared.</summary>
    public float Limit(float value) => Math.Clamp(value, floor, ceiling);

    /// <summary>Returns all values, to find the outliers among them. Whatever follows from them must pass <see cref="Limit"/>.</summary>
    public NumberSketch SketchAll() => Sketch(float.MinValue, float.MaxValue);

    /// <summary>Returns the values without their extremes.</summary>
    public NumberSketch SketchShared() => Sketch(floor, ceiling);

    /// <summary>Returns the values, clamped to a range.</summary>
    public NumberSketch Sketch(float low, float high)
    {
        var sketch = new NumberSketch();
        foreach ((float value, long count) in points) sketch.Add(Math.Clamp(value, low, high), count);
        return sketch;
    }

    private float FindValue(long rank)
    {
        int at = 0;
        while ((rank -= points[at].Count) >= 0) at++;
        return points[at].Value;
    }
}
