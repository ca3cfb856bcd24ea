namespace Skein.Data.Preprocessing.Decisions;

/// <summary>Hashes the cells on which a table's decisions rest, as they are read, in a pass that other stages need anyway.</summary>
/// <param name="pass"><see cref="TablePass.Labels"/> for the training data, or <see cref="TablePass.Test"/>.</param>
/// <param name="take">Receives the digest, which is empty if there is no test data.</param>
internal sealed class DigestStage(TablePass pass, Action<TableDraft, string> take) : StatisticStage<DigestStage.Rows>
{
    public override TablePass Pass => pass;

    protected override IEnumerable<Rows> CreateStatistics(TableDraft draft)
    {
        if (pass == TablePass.Labels) return [new(ListTrainingColumns(draft))];
        if (draft.ScoredTest is null) return [];
        return [new(draft.Find<TablePreprocessor>()?.Inputs ?? [.. draft.Inputs.Select(static input => input.ToSpec())])];
    }

    protected override void Apply(TableDraft draft, Rows[] statistics) =>
        take(draft, statistics is [var rows] ? rows.Digest.Gather(draft.Table.Group) : "");

    // Other values could make an input of a column that a stage has left out.
    private static ColumnSpec[] ListTrainingColumns(TableDraft draft)
    {
        IEnumerable<ColumnSpec> leftOut = draft.Profile.Columns
            .Where(static column => column.Type != ColumnType.Identifier)
            .ExceptBy(draft.Columns.Select(column => draft.Table.GetColumn(column.Name)), static column => column.Name)
            .Select(static column => column.ToSpec());
        var keys = KeyColumns.Choose(draft, draft.Table, fewestRows: 0);
        IEnumerable<ColumnSpec> groupAndTime = keys.Group.Append(keys.Time).Where(static at => at >= 0).Select(at => keys.Specs[at]);
        return [.. draft.Columns.SkipLast(1), .. leftOut.OrderBy(static column => column.Name, StringComparer.Ordinal), .. groupAndTime];
    }

    internal sealed class Rows(IReadOnlyList<ColumnSpec> columns) : IRowCollector
    {
        public IReadOnlyList<ColumnSpec> Columns => columns;

        public OrderedDigest Digest { get; } = new();

        public void Add(RowBatch rows)
        {
            var hashes = new ulong[rows.Count];
            for (int column = 0; column < columns.Count; column++) CellKeys.AddHashes(rows[column], column, hashes);
            CellKeys.AddHashes(rows.Target, columns.Count, hashes);
            Digest.Add(hashes);
        }
    }
}
