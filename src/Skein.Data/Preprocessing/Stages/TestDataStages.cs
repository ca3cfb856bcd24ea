using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Counts this rank's usable test rows, and refuses those that the model cannot read.</summary>
internal sealed class TestCountStage : StatisticStage<TestCountStage.OwnRows>
{
    public override TablePass Pass => TablePass.Test;

    protected override IEnumerable<OwnRows> CreateStatistics(TableDraft draft) => draft.ScoredTest is null ? [] : [new(draft.Preprocessor)];

    protected override void Apply(TableDraft draft, OwnRows[] statistics)
    {
        if (statistics is [var own]) draft.Set(own);
    }

    internal sealed class OwnRows(TablePreprocessor preprocessor) : IRowCollector
    {
        public IReadOnlyList<ColumnSpec> Columns => preprocessor.Inputs;

        public int Count { get; private set; }

        public void Add(RowBatch rows)
        {
            Count += RowKeys.CountOf(rows.Split.Roles, RowRole.Test);
            for (int column = 0; column < preprocessor.Columns.Count; column++)
            {
                if (preprocessor.Columns[column] is not VectorEncoder encoder) continue;
                foreach (double[]? vector in rows[column].Vectors) encoder.Checked(vector);
            }
        }
    }
}

/// <summary>Names the test rows that cannot be scored, and refuses test data that has no others.</summary>
internal sealed class TestDataStage : StatisticStage<TestDataStage.Census>
{
    public override TablePass Pass => TablePass.Test;

    protected override IEnumerable<Census> CreateStatistics(TableDraft draft) => draft.ScoredTest is null ? [] : [new()];

    protected override void Apply(TableDraft draft, Census[] statistics)
    {
        if (statistics is not [var census]) return;
        string name = draft.Test!.Name;
        long usable = census.Rows.Usable;
        string example = UnknownLabel.Describe(census.Example, draft.Target);
        if (usable == 0) throw new InvalidDataException($"{name} has no row with a label or value that the model could predict{example}");
        long skipped = census.Rows.Skipped;
        if (skipped > 0) draft.Notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(skipped, "bad row")} of {name}");
        if (census.Unknown > 0)
        {
            draft.Notices.Add(NoticeCode.UnknownLabels,
                $"the test metrics count as wrong {Plural.Count(census.Unknown, "row")} of {name} with labels unseen in training{example}");
        }

        // A test row with a bad cell in a column that got no encoder is scored, but was skipped when the keys were read.
        if (usable == draft.Split.TestRows || draft.Find<TestCountStage.OwnRows>() is not { } own) return;
        var independentRows = new RowKeys(new short[own.Count]) { Group = draft.Table.Group };
        draft.Set(draft.Split with { TestKeys = independentRows, TestRows = usable });
    }

    internal sealed class Census : IRowStatistic
    {
        public IReadOnlyList<ColumnSpec> Columns => [];

        public RowCount Rows { get; } = new();

        /// <summary>The number of further rows, whose label is not among the classes.</summary>
        public long Unknown { get; private set; }

        /// <summary>One of those labels.</summary>
        public string? Example { get; private set; }

        public void Add(RowBatch rows)
        {
            int unknown = RowKeys.CountOf(rows.Split.Roles, RowRole.LeftOut);
            Rows.Add(rows.Count - unknown, rows.Source.SkippedRows);
            Unknown += unknown;
            if (unknown > 0) Example = UnknownLabel.Choose(Example, UnknownLabel.Find(rows.Split.Targets, row => rows.Target.Texts[row]));
        }

        public void Write(BinaryWriter writer)
        {
            Rows.Write(writer);
            writer.Write(Unknown);
            writer.Write(Example ?? "");
        }

        public void Merge(BinaryReader other)
        {
            Rows.Merge(other);
            Unknown += other.ReadInt64();
            if (other.ReadString() is [_, ..] label) Example = UnknownLabel.Choose(Example, label);
        }
    }
}
