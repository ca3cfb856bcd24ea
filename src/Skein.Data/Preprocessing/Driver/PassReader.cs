using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Driver;

/// <summary>Reads the rows of one pass for the driver. It converts each column once, and hands every collector its own.</summary>
internal static class PassReader
{
    /// <summary>Adds this rank's rows to the collectors. Collective.</summary>
    public static void Read(TableDraft draft, TablePass pass, IRowCollector[] collectors)
    {
        Table table = pass is TablePass.TestLabels or TablePass.Test ? draft.Test! : draft.Table;
        ColumnSpec[] columns = ChooseColumns(draft, pass, [.. collectors.SelectMany(static collector => collector.Columns).Distinct()]);
        int[][] places = FindPlaces(columns, collectors);
        Func<double, RowRole>? nextRole = StartRoles(draft, pass);
        TargetReader? reader = nextRole is null ? null : new(draft.Target);
        RowPass.Read(table, columns, Add, () => Array.TrueForAll(collectors, static collector => collector.IsComplete));

        void Add(TableBatch batch)
        {
            BatchSplit? split = null;
            if (nextRole is not null)
            {
                batch = LabeledRows.DropUnlabeled(batch, reader!, table.Options, out double[] targets);
                RowRole[] roles = Array.ConvertAll(targets, nextRole.Invoke);
                split = new(targets, roles, RowKeys.FindRows(roles, RowRole.Training, RowRole.Training));
            }

            for (int at = 0; at < collectors.Length; at++)
            {
                if (!collectors[at].IsComplete) collectors[at].Add(new(batch, places[at], split));
            }
        }
    }

    private static ColumnSpec[] ChooseColumns(TableDraft draft, TablePass pass, ColumnSpec[] requested)
    {
        if (pass == TablePass.Preview) return requested;
        if (pass is TablePass.TestLabels or TablePass.Test) return [.. requested, new TargetReader(draft.Target).Spec];
        if (!draft.Table.Options.SkipBadRows) return [.. requested.Except(draft.Labeling), .. draft.Labeling];

        // Every pass must skip the same rows, whichever columns its stages need.
        IEnumerable<ColumnSpec> others = requested.Except(draft.Columns);
        return [.. others.Select(static column => column with { ReadsBadCellsAsMissing = true }), .. draft.Columns];
    }

    private static int[][] FindPlaces(ColumnSpec[] columns, IRowCollector[] collectors)
    {
        Dictionary<ColumnSpec, int> places = [];
        for (int at = 0; at < columns.Length; at++) places[columns[at] with { ReadsBadCellsAsMissing = false }] = at;
        return Array.ConvertAll(collectors, collector => collector.Columns.Select(column => places[column]).ToArray());
    }

    /// <summary>Returns the function that takes each row's target in order, and gives its role; null before the split.</summary>
    private static Func<double, RowRole>? StartRoles(TableDraft draft, TablePass pass) => pass switch
    {
        TablePass.Screening or TablePass.Training or TablePass.Refinement => draft.Split.Sides.StartRoles(draft.Table.Name),
        TablePass.Test when draft.Target.IsClassification => static label => label < 0 ? RowRole.LeftOut : RowRole.Test,
        TablePass.Test => static _ => RowRole.Test,
        _ => null,
    };
}
