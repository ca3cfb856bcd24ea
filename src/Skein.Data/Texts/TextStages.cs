using Skein.Data.Preprocessing;

namespace Skein.Data.Texts;

/// <summary>Chooses the one text column as the input. Its type is certain, so later stages infer only the target's.</summary>
/// <param name="initialColumn">The column that an initial model reads, or null.</param>
internal sealed class TextColumnStage(string? initialColumn) : DecisionStage
{
    public override TablePass Pass => TablePass.Types;

    protected override void Apply(TableDraft draft)
    {
        if (initialColumn is not null) draft.Roles = KeptColumns.Select(draft, [(initialColumn, ColumnType.Text)]);
        Table table = draft.Table;
        string target = table.GetColumn(draft.Roles.Target);
        string[] ignored = [.. draft.Roles.Ignored.Select(table.GetColumn)];
        if (ignored.Contains(target)) throw new ArgumentException($"the target '{target}' is among the ignored columns");
        string[] others = [.. table.ColumnNames.Except([target, .. ignored])];
        if (others is []) throw new InvalidDataException($"{table.Name} has no text column beside the target '{target}'");

        string text = others is [var only] ? only : Choose(draft, others);
        draft.Inputs = [new(text, ColumnType.Text)];
        draft.Roles = draft.Roles.Ignore(others);
    }

    private static string Choose(TableDraft draft, string[] candidates)
    {
        Dictionary<string, ColumnType> given = draft.Roles.ResolveTypes(draft.Table);
        string[] texts = [.. given.Keys.Where(name => given[name] == ColumnType.Text).Intersect(candidates)];
        if (texts is [])
        {
            IEnumerable<ColumnProfile> inferred = draft.Roles.InferTypes(draft.Types).Columns;
            texts = [.. inferred.Where(static one => one.Type == ColumnType.Text).Select(static one => one.Name).Intersect(candidates)];
        }

        if (texts is not [var text])
        {
            throw new InvalidDataException(
                $"the model reads one text column, and {draft.Table.Name} has {texts.Length}: pass --column NAME:text for one of "
                + NameLookup.List(texts.Length > 0 ? texts : candidates));
        }

        draft.Notices.Add(NoticeCode.UnusedColumn, $"the model reads only '{text}'; --column NAME:text chooses another column");
        return text;
    }
}

/// <summary>Records how the text and the target were read, and opens the test data in the same way.</summary>
internal sealed class TextReadingStage : DecisionStage
{
    protected override void Apply(TableDraft draft)
    {
        string target = draft.Table.GetColumn(draft.Roles.Target);
        TableReading ofTable = draft.Profile.Reading;
        TableReading reading = ofTable with { Target = target, Columns = [new(draft.Inputs[0].Name), ofTable.Find(target) ?? new(target)] };
        draft.Set(reading);
        draft.Test = draft.Files.Test?.As(reading).ShareOf(draft.Table.Group);
    }
}

/// <summary>Counts the rows without a text, and refuses a column that has none at all.</summary>
internal sealed class EmptyTextStage : StatisticStage<EmptyTextStage.Count>
{
    public override TablePass Pass => TablePass.Training;

    protected override IEnumerable<Count> CreateStatistics(TableDraft draft) => [new(draft.Inputs[0].ToSpec())];

    protected override void Apply(TableDraft draft, Count[] statistics)
    {
        string column = draft.Inputs[0].Name;
        long empty = statistics[0].Empty;
        if (empty == draft.ClassRows.Sum())
        {
            throw new InvalidDataException($"the column '{column}' of {draft.Table.Name} is empty in every row");
        }

        if (empty > 0) draft.Notices.Add(NoticeCode.MissingValues, $"{Plural.Count(empty, "row has", "rows have")} no text in '{column}'");
    }

    internal sealed class Count(ColumnSpec column) : IRowStatistic
    {
        public IReadOnlyList<ColumnSpec> Columns => [column];

        public long Empty { get; private set; }

        public void Add(RowBatch rows)
        {
            foreach (string? text in rows[0].Texts) Empty += string.IsNullOrEmpty(text) ? 1 : 0;
        }

        public void Write(BinaryWriter writer) => writer.Write(Empty);

        public void Merge(BinaryReader other) => Empty += other.ReadInt64();
    }
}
