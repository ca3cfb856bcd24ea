using Skein.Federated.Privacy;

namespace Skein.Jobs;

/// <summary>The number of each row's declared group, such as its patient, for every side of a party's split.</summary>
/// <remarks>A side is null if it has no rows or no groups, so that each row counts by itself.</remarks>
internal sealed record RowGroups(int[]? Train, int[]? Validation, int[]? Test, int[]? All)
{
    public static RowGroups None { get; } = new(null, null, null, null);

    public static RowGroups Of(SiteSplit split) =>
        new(Number(split.Train), Number(split.Validation), Number(split.Test ?? split.Validation), Number(split.All));

    /// <summary>Returns whether a site has groups that its training counts, and tells it what that means for its patients.</summary>
    public static bool AreCounted(DeviceJob job, FederatedTask task)
    {
        if (task.FindGroupColumn(job) is not { } column) return false;
        bool protectsSamples = task.Privacy == PrivacyScope.Samples;
        if (!task.CountsGroups)
        {
            NoticeLog.Raise(NoticeCode.CountedRows, "an earlier release runs or began this training, so "
                + (protectsSamples
                    ? $"epsilon protects one row, and not a group of '{column}'"
                    : $"its model may hold the values of one group of '{column}'")
                + ": ask the coordinator to upgrade, and for a --new-run");
        }
        else if (protectsSamples)
        {
            NoticeLog.Raise(NoticeCode.ProtectedGroups,
                $"epsilon protects each group of '{column}' at this site: its rows are sampled together, and give one clipped gradient");
        }

        return task.CountsGroups;
    }

    /// <summary>Numbers the groups of some rows from 0, in the order of their first rows.</summary>
    public static int[]? Number(Selection? side)
    {
        if (side?.Samples.Rows?.Groups is not { } names) return null;
        Dictionary<string, int> numbers = [];
        foreach (int row in side.Rows) numbers.TryAdd(names[row], numbers.Count);
        return Array.ConvertAll(side.Rows, row => numbers[names[row]]);
    }
}
