using Skein.Data.Preprocessing.Splitting;
using Skein.Federated.Privacy;

namespace Skein.Jobs.Federated.Data;

/// <summary>The number of each row's or image's declared group, such as its patient, for every side of a party's split.</summary>
/// <remarks>A side is null if it has no rows or no groups, so that each row counts by itself.</remarks>
internal sealed record RowGroups(int[]? Train, int[]? Validation, int[]? Test, int[]? All)
{
    public static RowGroups None { get; } = new(null, null, null, null);

    public static RowGroups Of(SiteSplit split) =>
        new(NumberRows(split.Train), NumberRows(split.Validation), NumberRows(split.Test ?? split.Validation), NumberRows(split.All));

    /// <summary>Returns whether a site has groups that its training counts, and tells it what that means for its patients.</summary>
    public static bool AreCounted(DeviceJob job, FederatedTask task)
    {
        if (task.FindGroupColumn(job) is not { } column) return false;
        bool protectsSamples = task.Privacy == PrivacyScope.Samples;
        if (!task.CountsGroups)
        {
            NoticeLog.Raise(NoticeCode.CountedRows, "an earlier release began this training, so "
                + (protectsSamples
                    ? $"epsilon protects one row, and not a group of '{column}'"
                    : $"its model may hold the values of one group of '{column}'")
                + ": ask the coordinator for a --new-run");
        }
        else if (protectsSamples)
        {
            NoticeLog.Raise(NoticeCode.ProtectedGroups,
                $"epsilon protects each group of '{column}' at this site: its samples are drawn together, and give one clipped gradient");
        }

        return task.CountsGroups;
    }

    /// <summary>Numbers the groups of some samples from 0, in the order of their first ones. Those without a group form one.</summary>
    public static int[]? Number(Selection? side)
    {
        if (side is not { Samples.HasGroups: true }) return null;
        string[] names = ListNames(side);
        Dictionary<string, int> numbers = [];
        foreach (string name in names) numbers.TryAdd(name, numbers.Count);
        return Array.ConvertAll(names, name => numbers[name]);
    }

    /// <summary>Notes the samples without a group, which together have the weight of one under DP-SGD.</summary>
    public static void ReportMissing(Selection side, string column)
    {
        int missing = side.Samples.HasGroups ? ListNames(side).Count(static name => name.Length == 0) : 0;
        if (missing == 0) return;
        NoticeLog.Raise(NoticeCode.MissingValues,
            $"{missing:N0} of {Plural.Count(side.Rows.Length, "sample")} {Plural.Choose(missing, "has", "have")} no '{column}', and all "
            + "such samples count as one group: give each its group");
    }

    /// <summary>Warns that DP-SGD protects less than a patient if files that may be parts of one have no groups.</summary>
    public static void ReportUnit(SchemaFederation task, PartySamples samples)
    {
        if (task.ListImages is null || samples.HasGroups) return;
        string unit = samples.Sizes is null ? "image file, which may be only one slice or frame" : "whole volume";
        NoticeLog.Raise(NoticeCode.CountedRows,
            $"epsilon protects each {unit}: if a patient or a clip has several, give each a folder, and pass --group-column subfolder");
    }

    // The rows of one sample, such as the slices of a volume, always count together.
    private static int[]? NumberRows(Selection? side)
    {
        int[]? groups = Number(side);
        if (side?.Samples.Sizes is not { } sizes) return groups;
        return [.. side.Rows.SelectMany((sample, place) => Enumerable.Repeat(groups?[place] ?? place, sizes[sample]))];
    }

    // A sample without a group has the empty name.
    private static string[] ListNames(Selection side)
    {
        if (side.Samples.Images is not { } images) return Array.ConvertAll(side.Rows, row => side.Samples.Rows!.Groups![row]);
        return [.. side.Rows.Select(row => images[row].Entry.Group).Select(static hash => hash == CellKeys.Missing ? "" : $"{hash:x}")];
    }
}
