using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Finds the test rows whose inputs or groups also occur in the training data. Both keep all their rows.</summary>
/// <remarks>An anomaly detector gets only the warning, and no second score.</remarks>
internal static class TestOverlap
{
    /// <summary>Returns whether the split of a table will look for an overlap, and so needs the hashes of all rows.</summary>
    public static bool IsMeasured(TableDraft draft) => draft.Test is not null && draft.Plan.Rules.TrainsOnTestedRows;

    /// <summary>Warns of an overlap, and returns the <see cref="RowKeys.Seen"/> of this rank's test rows. Collective.</summary>
    /// <param name="draft">Has the tables.</param>
    /// <param name="scanned">Has the hashes of their rows.</param>
    /// <param name="inTrainedGroups">Whether each test row's group occurs in the training data; null without groups.</param>
    public static bool[]? FindSeenRows(TableDraft draft, ScannedTables scanned, bool[]? inTrainedGroups)
    {
        bool[]? seen = FindRepeatedRows(draft, scanned);
        if (inTrainedGroups is not null) seen = [.. inTrainedGroups.Select((isTrained, row) => isTrained || seen?[row] == true)];
        return seen is not null && draft.Table.Group.Total(seen.AsSpan().Count(true)) > 0 ? seen : null;
    }

    private static bool[]? FindRepeatedRows(TableDraft draft, ScannedTables scanned)
    {
        // A test on the training files themselves has a warning of its own.
        if (draft.Files.TestsOnTrainingFiles) return Array.ConvertAll(scanned.Test!.Labels, static _ => true);
        if (scanned is not { OverlapPrints: { } trained, Test.Prints: { } tested }) return null;
        ReadingGroup ranks = draft.Table.Group;
        bool[] seen = SplitAudit.FindCopies(tested, trained, ranks);
        long repeats = ranks.Total(seen.AsSpan().Count(true));
        if (repeats == 0) return null;

        long rows = ranks.Total(tested.Length);
        string finding = $"{repeats:N0} of {Plural.Count(rows, "row")} in {draft.Test!.Name} "
            + $"{Plural.Choose(repeats, "duplicates", "duplicate")} the features of a row in {draft.Table.Name}";
        const string Effect = ": all are kept, so the test metrics may be too good unless new data repeats as often";
        draft.Notices.Add(SplitAudit.DescribeCopies(repeats, rows, finding, Effect));
        return seen;
    }
}
