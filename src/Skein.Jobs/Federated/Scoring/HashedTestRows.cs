using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Federated.Devices;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Holds out a fifth of a private site's samples, each by a hash of its group or its inputs, and never by other rows.</summary>
internal static class HashedTestRows
{
    /// <summary>Returns the split with test rows; null if the run needs none, or the site has its own or splits by time.</summary>
    /// <exception cref="UsageException">No training row is left, and moving one would make its role depend on the others.</exception>
    public static SiteSplit? Divide(DeviceJob job, SchemaFederation task, SiteSplit split)
    {
        if (!job.HoldsOut || (split.Test ?? split.Validation) is not null || job.TimeColumn is not null) return null;
        PartySamples samples = split.Train.Samples;
        bool repeatsByChance = task.Schema.Image is null
            && task.Schema.Inputs.All(static column => column.Type is ColumnType.Category or ColumnType.Boolean);
        Dictionary<long, long> copies = [];
        ILookup<bool, int> sides = split.Train.Rows.ToLookup(row => ValidationSplit.Mix((ulong)Hash(row)) % CompactQuery.HeldOutOneIn == 0);
        if (!sides.Contains(false))
        {
            if (!SiteSplit.ProtectsSamples(job, task)) return null;
            throw new UsageException($"all samples of {job.Data} are held out for the score: add rows or groups, or pass --test-data");
        }

        return split with { Train = new(samples, [.. sides[false]]), Test = sides.Contains(true) ? new(samples, [.. sides[true]]) : null };

        long Hash(int row)
        {
            if (samples.HasGroups) return RowHashes.HashGroup(samples, row) ?? RowHashes.GroupMark;
            if (!repeatsByChance) return RowHashes.ListKeys(samples, row).First();

            // Every combination of a few categories must be trained on. Copies with the same label are interchangeable.
            long hash = RowHashes.HashRow(samples, row);
            copies[hash] = copies.GetValueOrDefault(hash) + 1;
            return hash + copies[hash];
        }
    }
}
