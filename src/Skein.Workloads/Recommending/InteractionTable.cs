using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data;
using Skein.Data.Tables;
using Skein.Data.Tables.Formats;
using Skein.Preprocessing.Csv;

namespace Skein.Workloads.Recommending;

/// <summary>The names of the columns of a table of interactions. The weight and the time may be null.</summary>
internal sealed record InteractionColumns(string User, string Item, string? Weight = null, string? Time = null);

/// <summary>One row of an <see cref="InteractionTable"/>, with its position in its batch. Its time is 0 if the table has none.</summary>
internal readonly record struct Interaction(Identifier User, Identifier Item, double Time, float Weight, int Position)
{
    /// <summary>A hash of a user and an item.</summary>
    public static ulong PairOf(Identifier user, Identifier item) => ValidationSplit.Mix((3 * user.Hash) + item.Hash);
}

/// <summary>Takes the good rows of a batch, and the cells that spell their users and items. They are valid only during the call.</summary>
internal delegate void InteractionSink(ReadOnlySpan<Interaction> rows, Cells users, Cells items);

/// <summary>A rank's share of a table whose rows say that a user has interacted with an item.</summary>
internal sealed class InteractionTable
{
    // The weight and the time, where there are any.
    private readonly ColumnSpec[] converted;

    /// <summary>Finds the columns, and the notation of the time. Collective.</summary>
    /// <exception cref="InvalidDataException">A column is absent.</exception>
    /// <exception cref="ArgumentException">A column has two roles.</exception>
    public InteractionTable(Table table, InteractionColumns columns)
    {
        Table = table;
        Columns = new(table.GetColumn(columns.User), table.GetColumn(columns.Item), Find(columns.Weight), Find(columns.Time));
        converted = Columns.Weight is { } weight ? [new(weight, ColumnKind.Number)] : [];
        if (Columns.Time is { } time)
        {
            converted = [.. converted, TableProfile.Infer(table, null, table.ColumnNames.Except([time])).Columns[0].ToSpec()];
        }

        if (Used.CountBy(static name => name).FirstOrDefault(static name => name.Value > 1).Key is { } twice)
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

    public IEnumerable<string> UnusedColumns => Table.ColumnNames.Except(Used);

    private string[] Used => [.. converted.Select(static spec => spec.Name), Columns.User, Columns.Item];

    /// <summary>Returns options under which words such as NA and null are identifiers like any other.</summary>
    public static TableOptions Verbatim(TableOptions options) => options with { Missing = [.. options.Missing.Union([""])] };

    /// <summary>Passes one batch to <paramref name="add"/> for each element, which is the batch's number of skipped rows.</summary>
    /// <exception cref="InvalidDataException">A row is bad.</exception>
    public IEnumerable<int> Read(InteractionSink add)
    {
        BatchConverter converter = Table.ConverterFor(converted);
        List<Interaction> rows = [];
        foreach (RawBatch raw in Table.ReadRaw(Array.ConvertAll(Used, Table.IndexOf)))
        {
            rows.Clear();
            int skipped = Read(raw, converter, rows);
            add(CollectionsMarshal.AsSpan(rows), raw.Columns[^2], raw.Columns[^1]);
            yield return skipped;
        }
    }

    // The identifiers are not converted, which would allocate two strings for each row.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private int Read(RawBatch raw, BatchConverter converter, List<Interaction> rows)
    {
        TableBatch batch = converter.Convert(raw);
        bool[]? isBad = batch.RowCount < raw.Count ? converter.FindBadRows(raw) : null;
        int skipped = batch.SkippedRows;
        (Cells users, Cells items) = (raw.Columns[^2], raw.Columns[^1]);
        ReadOnlySpan<double> weights = Columns.Weight is null ? [] : batch[0].Numbers;
        for (int stored = 0, row = 0; stored < raw.Count; stored++)
        {
            if (isBad?[stored] == true) continue;
            ReadOnlySpan<char> user = users.TextOf(stored), item = items.TextOf(stored);
            double weight = item.IsEmpty ? 0 : Columns.Weight is null ? DefaultWeight : weights[row];
            double time = Columns.Time is null ? 0 : CellKeys.ReadTime(batch, batch[converted.Length - 1], row);
            string? problem = user.IsEmpty ? $"'{Columns.User}': the cell is empty; fill it in"
                : item.IsEmpty && !AllowsNoItem ? $"'{Columns.Item}': the cell is empty; fill it in"
                : weight is not (>= 0 and <= float.MaxValue) ? Describe(batch[0], row, "a finite number, 0 or more")
                : !double.IsFinite(time) ? Describe(batch.Columns[^1], row, "a date or a finite number") : null;
            // The absolute value turns -0 into 0, which sorts before the other weights.
            if (problem is null) rows.Add(new(Identifier.Of(user), Identifier.Of(item), time, (float)Math.Abs(weight), stored));
            else if (Table.Options.SkipBadRows) skipped++;
            else throw BatchConverter.BadRow($"{batch.Locate(row)}, column {problem}");
            row++;
        }

        return skipped;

        static string Describe(Column column, int row, string expected) => $"'{column.Name}': the cell is "
            + (column.Format(row) is { } text ? $"{CellText.Quote(text)}, but must be {expected}; correct it" : "empty; fill it in");
    }
}
