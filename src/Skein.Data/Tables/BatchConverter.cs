using System.Globalization;
using Skein.Data.Csv;

namespace Skein.Data;

/// <summary>Converts stored cells to the requested kinds, by the same rules for every format.</summary>
internal sealed class BatchConverter(ColumnSpec[] specs, int[] indices, bool skipBadRows, DateOrders dateOrders)
{
    public int[] Indices => indices;

    public static InvalidDataException BadRow(string problem) => new($"{problem}, or skip such rows (--skip-bad-rows)");

    public TableBatch Convert(RawBatch batch)
    {
        Column[] columns = Convert(batch, out bool[]? isBad);
        if (isBad is null) return new(columns, batch.Count, batch.Places, batch.Skipped);
        int[] kept = [.. Enumerable.Range(0, batch.Count).Where(row => !isBad[row])];
        return new([.. columns.Select(column => column.Take(kept))], kept.Length, batch.Places.Take(kept), batch.Skipped
            + batch.Count - kept.Length);
    }

    public bool[]? FindBadRows(RawBatch batch)
    {
        Convert(batch, out bool[]? isBad);
        return isBad;
    }

    private Column[] Convert(RawBatch batch, out bool[]? isBad)
    {
        bool[]? bad = null;
        Column[] columns = [.. specs.Select((spec, at) => Convert(at, batch.Columns[at], batch, row =>
        {
            ReadOnlySpan<char> text = batch.Columns[at].TextOf(row);
            if (CellText.IsMissingNumber(text)) return;
            if (!skipBadRows)
            {
                throw BadRow($"{batch.Places.Describe(row)}, column '{spec.Name}': {CellText.Quote(text)} {Explain(spec, text)}");
            }

            (bad ??= new bool[batch.Count])[row] = true;
        }))];
        isBad = bad;
        return columns;
    }

    private static string Explain(ColumnSpec spec, ReadOnlySpan<char> text) => spec.Kind switch
    {
        ColumnKind.Number when NumberParser.IsNumber(text) =>
            "may use another decimal mark than the other numbers; state the mark (--decimal . or --decimal ,), correct the cell",
        ColumnKind.DateTime => "is not a date in the column's order of day and month; correct the cell",
        ColumnKind.WholeNumber => "is not a valid integer; correct the cell",
        _ => $"is not a valid {spec.Kind.ToString().ToLowerInvariant()}; correct the cell",
    } + $", change the type for training (--column \"{spec.Name}:category\")";

    private Column Convert(int at, Cells cells, RawBatch batch, Action<int> reject)
    {
        (string name, ColumnKind kind) = specs[at];
        int count = batch.Count;
        if (cells.Typed is { } typed && typed.Kind == kind) return typed.Rename(name);
        switch (kind)
        {
            case ColumnKind.Text:
                var texts = new string?[count];
                for (int row = 0; row < count; row++) texts[row] = cells.TextOf(row) is { IsEmpty: false } text ? text.ToString() : null;
                return new(name, kind, texts);
            case ColumnKind.Vector:
                var vectors = new double[]?[count];
                for (int row = 0; row < count; row++)
                {
                    if ((vectors[row] = CellValues.ParseVector(cells.TextOf(row))) is null) reject(row);
                }

                return new(name, kind, vectors);
        }

        double[] numbers = GC.AllocateUninitializedArray<double>(count);
        if (kind == ColumnKind.Number && cells.TryParseAll?.Invoke(numbers) == true) return new(name, kind, numbers);
        if (cells.Typed?.Kind == ColumnKind.WholeNumber && kind == ColumnKind.Number)
        {
            ReadOnlySpan<long?> stored = cells.Typed.Integers;
            for (int row = 0; row < count; row++) numbers[row] = stored[row] ?? double.NaN;
            return new(name, kind, numbers);
        }

        long?[]? integers = kind == ColumnKind.WholeNumber ? new long?[count] : null;
        NumberParser parser = cells.Numbers ?? new NumberParser('.');
        for (int row = 0; row < count; row++)
        {
            ReadOnlySpan<char> text = cells.TextOf(row);
            double value = double.NaN;
            bool isValid = text.IsEmpty || kind switch
            {
                ColumnKind.Number => CellValues.TryNumber(text, parser, out value),
                ColumnKind.Boolean => CellValues.TryBoolean(text, out value),
                ColumnKind.DateTime => !double.IsNaN(value = ParseDate(at, text, batch.Places, row)),
                _ => CellValues.TryNumber(text, parser, out value) && double.IsInteger(value) && Math.Abs(value) <= long.MaxValue,
            };
            numbers[row] = isValid ? value : double.NaN;
            if (!isValid) reject(row);
            else if (integers is not null && !text.IsEmpty)
            {
                integers[row] = long.TryParse(text, NumberStyles.Integer, CultureInfo.InvariantCulture, out long exact)
                    ? exact
                    : (long)value;
            }
        }

        return new(name, kind, (Array?)integers ?? numbers);
    }

    private double ParseDate(int at, ReadOnlySpan<char> text, RowPlaces places, int row)
    {
        (double day, double month) = DateText.Parse(text);
        if (day.Equals(month)) return day;
        return (dateOrders.IsDayFirst(indices[at]) ?? specs[at].DayFirst) is { } dayFirst
            ? dayFirst ? day : month
            : throw new InvalidDataException(
                $"{places.Describe(row)}, column '{specs[at].Name}': the date {CellText.Quote(text)} is ambiguous, since it may start with "
                + "the day or the month; pass --date-order dmy or mdy, or write dates as 2024-01-31");
    }
}
