using Skein.Data;
using Skein.Data.Csv;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Recommending;

/// <summary>The names of the columns of a table of interactions. The weight and the time may be null.</summary>
internal sealed record InteractionColumns(string User, string Item, string? Weight = null, string? Time = null);

/// <summary>One row of an <see cref="InteractionTable"/>. Its time is NaN if the table has none.</summary>
internal readonly record struct Interaction(string User, string Item, float Weight, double Time);

/// <summary>A table whose rows say that a user has interacted with an item.</summary>
internal sealed class InteractionTable
{
    private readonly ColumnSpec[] specs;
    private readonly int weightAt, timeAt;

    /// <exception cref="InvalidDataException">A column is absent.</exception>
    /// <exception cref="ArgumentException">A column has two roles.</exception>
    public InteractionTable(Table table, InteractionColumns columns)
    {
        Table = table;
        Columns = new(table.GetColumn(columns.User), table.GetColumn(columns.Item), Find(columns.Weight), Find(columns.Time));
        List<ColumnSpec> read = [new(Columns.User, ColumnKind.Text), new(Columns.Item, ColumnKind.Text)];
        weightAt = Columns.Weight is null ? -1 : read.Count;
        if (Columns.Weight is { } weight) read.Add(new(weight, ColumnKind.Number));
        timeAt = Columns.Time is null ? -1 : read.Count;
        if (Columns.Time is { } time) read.Add(TableProfile.Infer(table, null, table.ColumnNames.Except([time])).Columns[0].ToSpec());
        specs = [.. read];
        if (specs.CountBy(static spec => spec.Name).FirstOrDefault(static name => name.Value > 1).Key is { } twice)
        {
            throw new ArgumentException($"the column '{twice}' is named twice: the user, item, weight and time need different columns");
        }

        string? Find(string? name) => name is null ? null : table.GetColumn(name);
    }

    public Table Table { get; }

    /// <summary>The columns, as the table spells them.</summary>
    public InteractionColumns Columns { get; }

    /// <summary>The weight of every row if there is no such column.</summary>
    public float DefaultWeight { get; init; } = 1;

    /// <summary>Whether a row may name a user without an item. Its item is then the empty string.</summary>
    public bool AllowsNoItem { get; init; }

    public IEnumerable<string> UnusedColumns => Table.ColumnNames.Except(specs.Select(static spec => spec.Name));

    /// <summary>Returns options under which words such as NA and null are identifiers like any other.</summary>
    public static TableOptions Verbatim(TableOptions options) => options with { Missing = [.. options.Missing.Union([""])] };

    /// <summary>Reads one rank's share: every <paramref name="ranks"/>th batch. Returns the number of bad rows that it skipped.</summary>
    /// <param name="rank">This rank.</param>
    /// <param name="ranks">The number of ranks.</param>
    /// <param name="add">Takes each row.</param>
    /// <param name="endRound">Called whenever each rank has had a batch, and at the end, so equally often on all ranks.</param>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public long Read(int rank, int ranks, Action<Interaction> add, Action? endRound = null)
    {
        BatchConverter converter = Table.ConverterFor(specs);
        long batches = 0, skipped = 0;
        foreach (RawBatch raw in Table.ReadRaw(converter.Indices))
        {
            if (batches % ranks == rank) skipped += Read(converter.Convert(raw), add);
            if (++batches % ranks == 0) endRound?.Invoke();
        }

        endRound?.Invoke();
        return skipped;
    }

    private int Read(TableBatch batch, Action<Interaction> add)
    {
        int skipped = batch.SkippedRows;
        ReadOnlySpan<string?> users = batch[0].Texts, items = batch[1].Texts;
        ReadOnlySpan<double> weights = weightAt < 0 ? [] : batch[weightAt].Numbers;
        for (int row = 0; row < batch.RowCount; row++)
        {
            bool hasItem = !string.IsNullOrEmpty(items[row]);
            double weight = !hasItem ? 0 : weightAt < 0 ? DefaultWeight : weights[row];
            double time = timeAt < 0 ? double.NaN : RowScan.TimeOf(batch, timeAt, row);
            int bad = string.IsNullOrEmpty(users[row]) ? 0
                : !hasItem && !AllowsNoItem ? 1
                : weight is not (>= 0 and <= float.MaxValue) ? weightAt
                : timeAt >= 0 && !double.IsFinite(time) ? timeAt : -1;
            // The absolute value turns -0 into 0, which sorts before the other weights.
            if (bad < 0) add(new(users[row]!, items[row] ?? "", (float)Math.Abs(weight), time));
            else if (Table.Options.SkipBadRows) skipped++;
            else throw Refusal(batch, bad, row);
        }

        return skipped;
    }

    private InvalidDataException Refusal(TableBatch batch, int at, int row)
    {
        string problem = batch[at].Format(row) is not { } text
            ? "is empty; fill it in"
            : $"is {CellText.Quote(text)}, but must be a finite number{(at == weightAt ? ", 0 or more" : "")}; correct it";
        return BatchConverter.BadRow($"{batch.Locate(row)}, column '{specs[at].Name}': the cell {problem}");
    }
}
