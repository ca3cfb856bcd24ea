using System.Runtime.InteropServices;

namespace Skein.Workloads.Trees;

/// <summary>
/// The distribution of each feature over all sites, from eight sums of counts. Each sum counts the values by four more of their leading
/// bits, but only within the cells that held many rows. So frequent values become exact, and rare ones are known to about 1 %.
/// </summary>
/// <remarks>A value is known exactly only if at least five rows, and a thousandth of all rows, have almost that value.</remarks>
internal sealed class PooledValues
{
    private const int StepBits = 4, Parts = 1 << StepBits, CoarsestBits = 16, FewestRows = 5, Resolution = 1024;

    private readonly List<(uint Bits, long Count)>[] cells;
    private readonly long total;

    /// <summary>All sites call it.</summary>
    /// <param name="columns">This site's values of each feature, without zeros. They are reordered.</param>
    /// <param name="features">The features.</param>
    /// <param name="total">The number of rows of all sites.</param>
    /// <param name="sites">The sites.</param>
    public PooledValues(Memory<float>[] columns, TreeFeatures features, int total, SiteSums sites)
    {
        (this.total, cells) = (total, Array.ConvertAll(columns, static _ => new List<(uint, long)>()));
        foreach (Memory<float> column in columns) MemoryMarshal.Cast<float, uint>(column.Span).Sort();
        // A cell's values at this site are a range of its sorted column.
        List<(int Feature, uint Bits, int First, int Count)> open = [.. columns.Select(static (own, at) => (at, 0u, 0, own.Length))];
        for (int shift = 32 - StepBits; open.Count > 0; shift -= StepBits)
        {
            var own = new long[open.Count * Parts];
            foreach ((int cell, (int feature, _, int first, int count)) in open.Index())
            {
                ReadOnlySpan<uint> values = MemoryMarshal.Cast<float, uint>(columns[feature].Span.Slice(first, count));
                foreach (uint bits in values) own[(cell * Parts) + ((bits >> shift) % Parts)]++;
            }

            long[] pooled = [.. own];
            sites.Sum(pooled);
            List<(int, uint, int, int)> next = [];
            for (int at = 0, first = 0; at < own.Length; first += (int)own[at++])
            {
                (int feature, uint bits, int start, _) = open[at / Parts];
                if (at % Parts == 0) first = start;
                if (pooled[at] == 0) continue;
                bits |= (uint)(at % Parts) << shift;
                bool isDivided = shift > CoarsestBits || pooled[at] >= Math.Max(FewestRows, total / Resolution)
                    || features.All[feature].Kind == FeatureKind.Category;
                if (shift > 0 && isDivided) next.Add((feature, bits, first, (int)own[at]));
                else cells[feature].Add((bits, pooled[at]));
            }

            open = next;
        }
    }

    /// <summary>Returns the values, without zeros, that a feature has in an evenly spread sample of so many rows.</summary>
    public float[] Sample(int feature, int rows)
    {
        List<float> sample = [];
        long seen = 0;
        foreach ((uint bits, long count) in cells[feature].Order())
        {
            seen = Math.Min(total, seen + count);
            while (sample.Count < seen * rows / total) sample.Add(BitConverter.UInt32BitsToSingle(bits));
        }

        return [.. sample];
    }
}
