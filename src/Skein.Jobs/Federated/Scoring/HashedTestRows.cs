using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Federated.Devices.Scoring;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>Holds out a fifth of a private site's samples, each by a hash of its group or its inputs, and never by other rows.</summary>
internal static class HashedTestRows
{
    /// <summary>Returns the split with test rows; null if the run needs none, or the site has its own or splits by time.</summary>
    /// <exception cref="UsageException">No training row is left, and moving one would make its role depend on the others.</exception>
    public static SiteSplit? Divide(DeviceJob job, SchemaFederation task, SiteSplit split)
    {
        bool isNeeded = job.HoldsOut || (job.Compare && SuitsComparison(job, task));
        if (!isNeeded || (split.Test ?? split.Validation) is not null || job.TimeColumn is not null) return null;
        if (Divide(task, split) is { } divided) return divided;
        if (!SiteSplit.ProtectsSamples(job, task)) return null;
        throw new UsageException($"all samples of {job.Data} are held out for the score: add rows or groups, or pass --test-data");
    }

    /// <summary>Returns whether a site's <c>--compare</c> may score such rows. With a time column, it must score later ones.</summary>
    public static bool SuitsComparison(DeviceJob job, SchemaFederation task) =>
        SiteSplit.ProtectsSamples(job, task) && (job.TimeColumn ?? task.Options.TimeColumn) is null;

    /// <summary>Returns the split with any test rows; null if no training row would be left.</summary>
    public static SiteSplit? Divide(SchemaFederation task, SiteSplit split)
    {
        PartySamples samples = split.Train.Samples;
        bool repeatsByChance = task.Schema.Image is null
            && task.Schema.Inputs.All(static column => column.Type is ColumnType.Category or ColumnType.Boolean);
        Dictionary<(long, string?), long> copies = [];
        ILookup<bool, int> sides = split.Train.Rows.ToLookup(row => ValidationSplit.Mix((ulong)Hash(row)) % CompactQuery.HeldOutOneIn == 0);
        if (!sides.Contains(false)) return null;
        return split with { Train = new(samples, [.. sides[false]]), Test = sides.Contains(true) ? new(samples, [.. sides[true]]) : null };

        long Hash(int row)
        {
            if (samples.HasGroups) return RowHashes.HashGroup(samples, row) ?? RowHashes.GroupMark;
            if (!repeatsByChance) return RowHashes.ListKeys(samples, row).First();

            // Every combination of a few categories must be trained on. A client's copies with the same label are interchangeable.
            long hash = RowHashes.HashRow(samples, row);
            (long, string?) key = (hash, samples.Rows!.Sources?.Texts[row]);
            copies[key] = copies.GetValueOrDefault(key) + 1;
            return hash + copies[key];
        }
    }
}
