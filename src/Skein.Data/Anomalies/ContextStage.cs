namespace Skein.Data.Anomalies;

/// <summary>Chooses the <see cref="DetectorContext"/> from the group and time columns, or keeps that of an initial model.</summary>
/// <remarks>
/// Whole machines are held out, and get no level of their own, if they average fewer than 20 rows. The same holds with <c>--window</c> if
/// the time column is each machine's own age. A cycle needs dates or Unix times. An ignored group or time column serves only the split and
/// the windows.
/// </remarks>
internal sealed class ContextStage : DecisionStage
{
    private const int RowsPerMachine = 20;

    public override TablePass Pass => TablePass.Types;

    protected override void Apply(TableDraft draft)
    {
        // The window has found that the time is each series' age, so whole series are held out.
        bool isAge = draft.Plan.Roles.Time is not null && draft.Roles.Time is null;
        if (isAge) return;
        if (draft.Plan.Initial is { } initial) Keep(draft, new(initial.Reading?.Machine, initial.Reading?.Clock));
        else Choose(draft);
    }

    private static void Keep(TableDraft draft, DetectorContext context)
    {
        draft.Set(context);
        bool groupsAreMachines = context.Machine?.SequenceEqual(draft.Table.GetColumns(draft.Roles.Group)) == true;
        if (groupsAreMachines) draft.Roles = draft.Roles with { Group = null };
    }

    private static void Choose(TableDraft draft)
    {
        Table table = draft.Table;
        string[] candidates = FindCandidates(draft);
        if (candidates is []) return;
        string[] machine = [.. table.GetColumns(draft.Roles.Group).Intersect(candidates)];
        Dictionary<string, ColumnType> types = draft.Roles.ResolveTypes(table);
        foreach (string column in machine) types[column] = ColumnType.Category;
        var profile = TableProfile.Infer(draft.Types, types, ignore: table.ColumnNames.Except(candidates));

        ColumnProfile? clock = profile.Columns.FirstOrDefault(column => !machine.Contains(column.Name) && IsClock(column));
        bool hasMachines = AreMachines(profile, machine);
        if (clock is null && !hasMachines) return;
        if (clock is { Type: not ColumnType.DateTime }) types[clock.Name] = ColumnType.Number;
        draft.Roles = draft.Roles with { Types = types, Group = hasMachines ? null : draft.Roles.Group };
        draft.Set(new DetectorContext(hasMachines ? machine : null, clock?.Name));
    }

    /// <summary>Returns the group and time columns, except those that are ignored.</summary>
    private static string[] FindCandidates(TableDraft draft)
    {
        Table table = draft.Table;
        string[] given = [.. draft.Roles.ListSplitColumns(table).Select(table.GetColumn)];
        string[] candidates = [.. given.Except(draft.Roles.Ignored.Select(table.GetColumn))];
        if (draft.Plan.FollowsEachSeries || candidates is [] || table.Window is not null || draft.Files.Test is null) return candidates;

        // A stored run has done without those that its test data lacks.
        // Unlike a host's own files, a share has the same columns on every rank.
        Table test = draft.Files.Test.ShareOf(table.Group, keepsColumns: false);
        return Array.FindAll(candidates, column => test.FindColumn(column) is not null);
    }

    private static bool IsClock(ColumnProfile time) =>
        time.Type == ColumnType.DateTime || time.Max - time.Min >= DetectorContext.FewestDays * DetectorContext.InferUnixDay(time.Min ?? 0);

    // One machine needs no level of its own, and many small groups, such as visits, are held out whole.
    private static bool AreMachines(TableProfile profile, string[] names)
    {
        long[] values = [.. profile.Columns.Where(column => names.Contains(column.Name)).Select(static column => column.Distinct)];
        long machines = values.DefaultIfEmpty().Max();
        double combinations = values.Aggregate(1.0, static (product, count) => product * (count + 2));
        return machines > 1 && machines * RowsPerMachine <= profile.Rows && combinations <= DetectorContext.MaxCombinations / 2;
    }
}
