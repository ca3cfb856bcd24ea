namespace Skein.Data.Preprocessing;

/// <summary>Finds the test rows whose inputs also occur in the training data. Both keep all their rows.</summary>
internal static class TestOverlap
{
    /// <summary>Returns whether the split of a table will look for an overlap, and so needs the hashes of all rows.</summary>
    public static bool IsMeasured(TableDraft draft) => draft.Test is not null && draft.Plan.Rules.TrainsOnTestedRows;

    /// <summary>Warns of an overlap, and returns the <see cref="RowKeys.Seen"/> of this rank's test rows. Collective.</summary>
    public static bool[]? FindSeenRows(TableDraft draft, ScannedTables scanned)
    {
        // A test on the training files themselves has a warning of its own.
        if (draft.Files.TestsOnTrainingFiles || scanned is not { OverlapPrints: { } trained, Test.Prints: { } tested }) return null;
        ReadingGroup ranks = draft.Table.Group;
        int[] trainedCopies = ByKey.CountFrom(ranks, [.. tested, .. trained], tested.Length);
        bool[] seen = [.. trainedCopies.Take(tested.Length).Select(static copies => copies > 0)];
        long repeats = ranks.Total(seen.AsSpan().Count(true));
        if (repeats == 0) return null;

        long rows = ranks.Total(tested.Length);
        draft.Notices.Add(NoticeCode.DuplicateLeakage,
            $"{repeats:N0} of {Plural.Count(rows, "row")} in {draft.Test!.Name} {Plural.Choose(repeats, "duplicates", "duplicate")} the "
            + $"features of a row in {draft.Table.Name}: all are kept, so the test metrics are too good unless new data repeats as often");
        return repeats < rows ? seen : null;
    }
}
