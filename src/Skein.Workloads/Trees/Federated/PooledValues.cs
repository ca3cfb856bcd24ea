using System.Runtime.InteropServices;

namespace Skein.Workloads.Trees.Federated;

/// <summary>
/// The distribution of each feature over all sites, from eight sums of counts. Each sum counts the values by four more of their leading
/// bits, but only within the cells that held many rows. So frequent values become exact, and rare ones are known to about 1 %.
/// </summary>
/// <remarks>
/// A value is known exactly only if a thousandth of all rows, and at least five rows or <c>min_count</c>, have almost that value. With
/// groups, the minimum counts those, and applies to every division of a cell, so rare values stay far coarser.
/// </remarks>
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
    /// <param name="groups">The group of each value, reordered alike; null if no site has groups.</param>
    /// <param name="minimumGroups">The schema's <c>min_count</c>.</param>
    public PooledValues(
        Memory<float>[] columns, TreeFeatures features, int total, SiteSums sites, Memory<int>[]? groups = null, int minimumGroups = 0)
    {
        (this.total, cells) = (total, Array.ConvertAll(columns, static _ => new List<(uint, long)>()));
        foreach ((int feature, Memory<float> column) in columns.Index())
        {
            Span<uint> values = MemoryMarshal.Cast<float, uint>(column.Span);
            if (groups is null) values.Sort();
            else values.Sort(groups[feature].Span);
        }

        HashSet<(int Part, int Group)> seen = [];
        // A cell's values at this site are a range of its sorted column.
        List<(int Feature, uint Bits, int First, int Count)> open = [.. columns.Select(static (own, at) => (at, 0u, 0, own.Length))];
        for (int shift = 32 - StepBits; open.Count > 0; shift -= StepBits)
        {
            var own = new long[open.Count * Parts];
            foreach ((int cell, (int feature, _, int first, int count)) in open.Index())
            {
                ReadOnlySpan<uint> values = MemoryMarshal.Cast<float, uint>(columns[feature].Span.Slice(first, count));
                seen.Clear();
                for (int at = 0; at < count; at++)
                {
                    int part = (int)((values[at] >> shift) % Parts);
                    bool isRepeat = groups is not null && !seen.Add((part, groups[feature].Span[first + at]));
                    own[(cell * Parts) + part] += GroupCounts.Of(isRepeat);
                }
            }

            long[] pooled = [.. own];
            sites.Sum(pooled);
            List<(int, uint, int, int)> next = [];
            for (int at = 0, first = 0; at < own.Length; first += (int)GroupCounts.RowsOf(own[at++]))
            {
                (int feature, uint bits, int start, _) = open[at / Parts];
                if (at % Parts == 0) first = start;
                if (pooled[at] == 0) continue;
                bits |= (uint)(at % Parts) << shift;
                long rows = GroupCounts.RowsOf(pooled[at]);
                bool isShared = GroupCounts.GroupsOf(pooled[at]) >= minimumGroups;
                bool isDivided = features.All[feature].Kind == FeatureKind.Category
                    || (shift > CoarsestBits ? isShared || groups is null : isShared && rows >= Math.Max(FewestRows, total / Resolution));
                if (shift > 0 && isDivided) next.Add((feature, bits, first, (int)GroupCounts.RowsOf(own[at])));
                else cells[feature].Add((bits, rows));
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
