using Skein.Data.Anomalies;

namespace Skein.Data.Migrations;

/// <summary>Leaves out numbers that rarely repeat and never fall. Later data rules use the <see cref="CounterStage"/> instead.</summary>
internal sealed class RisingColumnStage : StatisticStage<RisingColumnStage.Trend>
{
    private const int FewestValues = 50;
    private const double UnixTime = 1e9;

    public override TablePass Pass => TablePass.Preview;

    protected override IEnumerable<Trend> CreateStatistics(TableDraft draft)
    {
        if (draft.Plan.Initial is not null || draft.Table.Window is not null) yield break;
        Dictionary<string, ColumnType> given = draft.Roles.ResolveTypes(draft.Table);
        foreach (ColumnProfile column in UnscoredColumnStage.ListScored(draft))
        {
            if (!given.ContainsKey(column.Name) && MayCount(column)) yield return new(column.ToSpec());
        }
    }

    protected override void Apply(TableDraft draft, Trend[] statistics)
    {
        string[] counters = [.. statistics.Where(static trend => trend.Rises).Select(static trend => trend.Columns[0].Name)];
        bool leavesOthers = counters.Length < UnscoredColumnStage.ListScored(draft).Length;
        if (counters is not [] && leavesOthers) CounterStage.LeaveOut(draft, counters, "rises from row to row");
    }

    private static bool MayCount(ColumnProfile column)
    {
        // Unlike a counter, an amount by which a table is sorted is usually skewed.
        bool isEven = column.IsInteger && (column.Mean - column.Min) / (column.Max - column.Min) is > 0.4 and < 0.6;
        return column is { Type: ColumnType.Number, Distinct: >= FewestValues } && (column.Min >= UnixTime || isEven);
    }

    /// <summary>The direction of a column's consecutive values.</summary>
    internal sealed class Trend(ColumnSpec column) : IRowStatistic
    {
        private double first = double.NaN, last = double.NaN;
        private bool falls;

        // The steps that rise, less the others.
        private long balance;

        public IReadOnlyList<ColumnSpec> Columns => [column];

        public bool IsComplete => falls;

        /// <summary>False also for an age or a price by which the table is sorted, which mostly repeats the previous value.</summary>
        public bool Rises => !falls && balance >= 0;

        public void Add(RowBatch rows)
        {
            foreach (double value in rows[0].Numbers) Append(value, value);
        }

        public void Write(BinaryWriter writer)
        {
            writer.Write(first);
            writer.Write(last);
            writer.Write(falls);
            writer.Write(balance);
        }

        public void Merge(BinaryReader other)
        {
            Append(start: other.ReadDouble(), end: other.ReadDouble());
            falls |= other.ReadBoolean();
            balance += other.ReadInt64();
        }

        private void Append(double start, double end)
        {
            if (double.IsNaN(start)) return;
            if (double.IsNaN(first)) first = start;
            else balance += start > last ? 1 : -1;
            falls |= start < last;
            last = end;
        }
    }
}
