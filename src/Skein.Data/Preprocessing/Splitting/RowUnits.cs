using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Finds the rows that must stay on one side of a split: the copies of a row, and groups. All methods are collective.</summary>
internal sealed class RowUnits(TableDraft draft, ScannedTables scanned)
{
    // A plain table of more rows that is not divided is taken to have no duplicates if a sample of this size has none.
    private const int SampledRows = 1 << 20;

    // Duplicates get a note from this number on, or from this share of the rows.
    private const double NotedCopies = 5, NotedShare = 0.05;

    private readonly ReadingGroup ranks = draft.Table.Group;
    private readonly ComparedColumns compared = new(draft);
    private readonly long rows = draft.ClassRows.Sum();
    private readonly bool isPlain = draft.Roles is { Group: null, Time: null };
    private bool[]? inTrainedGroups;

    private DeclaredGroups Groups => new(draft.Roles.Group!, "row", ranks, draft.Notices);

    /// <summary>Returns the keys of this rank's rows. Under some rules, those that the test data repeats get its role.</summary>
    /// <param name="roles">The roles so far.</param>
    /// <param name="firstRow">The number of rows on earlier ranks.</param>
    public RowKeys FindKeys(RowRole[] roles, int firstRow)
    {
        ScannedRows own = scanned.Training;
        int[]? copies = own.Prints is null ? null : FindCopies(own.Prints, roles);
        int[]? units = own.Groups is null ? copies : FindGroups(own.Groups, copies, firstRow);

        // Neighbouring windows share most of their rows, so a series without times is split by the order of its rows.
        bool isSplitByOrder = isPlain && own.Times is null && draft.Table.Window is not null;
        double[]? times = isSplitByOrder ? [.. Enumerable.Range(firstRow, roles.Length)] : own.Times;
        return new(own.Labels, units, times, HasGroups: own.Groups is not null) { Group = ranks, IsLarge = draft.Plan.IsLarge(rows) };
    }

    /// <summary>Returns the keys of this rank's test rows, or null without test data. Call <see cref="FindKeys"/> first.</summary>
    public RowKeys? FindTestKeys()
    {
        if (scanned.Test is not { } test) return null;
        long[] starts = ranks.Starts(test.Labels.Length);
        long grouped = ranks.Total(test.Groups?.Count(static group => group != CellKeys.Missing) ?? 0);
        long timeless = ranks.Total(test.Times?.Count(double.IsNaN) ?? 0);
        int[]? units = null;
        ulong[]? prints = scanned.Training.Prints is null ? null : test.Prints;
        if (grouped > 0) units = DeclaredGroups.Number(test.Groups!, (int)starts[ranks.Rank]);
        else if (prints is not null) units = Duplicates.Find(ranks, prints, Duplicates.MaxCopies(starts[^1])).FirstRows;
        bool[]? seen = TestOverlap.FindSeenRows(draft, scanned, inTrainedGroups);
        return new(test.Labels, units, timeless == 0 ? test.Times : null, HasGroups: grouped > 0) { Group = ranks, Seen = seen };
    }

    /// <summary>Returns each row's first copy; null if there are no copies, or if chance explains them.</summary>
    private int[]? FindCopies(ulong[] prints, RowRole[] roles)
    {
        Duplicates found = FindDuplicates(prints);
        if (compared.RepeatByChance(found))
        {
            draft.Notices.Add(NoticeCode.Duplicates, ComparedColumns.ByChance);
            return null;
        }

        double twinShare = 1 - ((double)found.Unique / Math.Max(1, found.Rows));
        if (scanned.Test?.Prints is { } tested && !TestOverlap.IsMeasured(draft)) MarkTested([.. prints, .. tested], roles, twinShare);
        if (found.Repeated >= Math.Clamp(NotedShare * found.Rows, 1, NotedCopies))
        {
            draft.Notices.Add(NoticeCode.Duplicates,
                $"{Plural.Count(found.Repeated, "row duplicates", "rows duplicate")} the features of another; "
                + "copies stay on one side of the split");
        }

        return found.FirstRows;
    }

    private Duplicates FindDuplicates(ulong[] prints)
    {
        long maxCopies = Duplicates.MaxCopies(rows);
        if (isPlain && rows >= SampledRows && !draft.Plan.IsLarge(rows))
        {
            ulong interval = (ulong)(1 + (rows / SampledRows));
            var inSample = Duplicates.Find(ranks, Array.FindAll(prints, print => print % interval == 0), maxCopies);
            if (inSample.Repeated == 0) return inSample;
        }

        return Duplicates.Find(ranks, prints, maxCopies);
    }

    /// <summary>Marks the rows that the test data repeats, unless new data would repeat them as often (Good 1953).</summary>
    /// <param name="prints">The hashes of the rows, followed by those of the test rows.</param>
    /// <param name="roles">The roles of the rows.</param>
    /// <param name="twinShare">The share of the table's rows that equal another of them.</param>
    private void MarkTested(ulong[] prints, RowRole[] roles, double twinShare)
    {
        var trainedCopies = new int[prints.Length];
        for (int row = 0; row < roles.Length; row++) trainedCopies[row] = roles[row] == RowRole.Training ? 1 : 0;
        ByKey.Sum(ranks, prints, trainedCopies);
        int testRows = prints.Length - roles.Length;
        long repeats = ranks.Total(testRows - trainedCopies.AsSpan(roles.Length).Count(0));
        if (repeats == 0) return;

        double expected = twinShare * ranks.Total(testRows);
        if (compared.AreCoarse && repeats <= expected + (3 * Math.Sqrt(expected)))
        {
            draft.Notices.Add(NoticeCode.Duplicates,
                $"{Plural.Count(repeats, "test row duplicates", "test rows duplicate")} a training row, as many as chance explains, "
                + "so those are trained on");
            return;
        }

        int[] testedCopies = ByKey.CountFrom(ranks, prints, roles.Length);
        for (int row = 0; row < roles.Length; row++)
        {
            bool isCopy = testedCopies[row] > 0 && trainedCopies[row] <= Duplicates.MaxCopies(rows);
            if (isCopy && roles[row] == RowRole.Training) roles[row] = RowRole.Test;
        }
    }

    /// <summary>Returns each row's unit: its group, joined with the groups that have a copy of one of its rows.</summary>
    private int[] FindGroups(ulong[] groups, int[]? copies, int firstRow)
    {
        NoteGroups(groups);
        if (scanned.Test?.Groups is { } tested) inTrainedGroups = Groups.FindOverlap(groups, draft.Table.Name, tested, draft.Test!.Name);
        int[] units = DeclaredGroups.Number(groups, firstRow);
        if (copies is null) return units;

        bool mayBeChance = draft.Plan.Rules.ToleratesChanceCopiesAcrossGroups && compared.AreCoarse;
        int[]? joined = Duplicates.JoinGroups(ranks, groups, units, copies, mayBeChance);
        if (joined is not null) return joined;

        // That note has promised to keep the duplicates together.
        draft.Notices.RemoveAll(static notice => notice.Kind == NoticeCode.Duplicates);
        draft.Notices.Add(NoticeCode.DuplicateLeakage,
            $"many groups of '{draft.Roles.Group}' share rows with equal features, so such duplicates are on both sides of the split; "
            + "if they are copies, the metrics are too good");
        return units;
    }

    private void NoteGroups(ulong[] groups)
    {
        Table table = draft.Table;
        string name = draft.Roles.Group!;
        bool isInput = draft.Inputs.Select(input => table.FindColumn(input.Name)).Intersect(table.GetColumns(name)).Any();
        if (isInput)
        {
            draft.Notices.Add(NoticeCode.UnusedColumn, $"'{name}' groups the rows, and stays an input because the initial model reads it");
        }

        Groups.CheckMissing(groups, table.Name);
    }
}
