using System.Text.Json;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Series;

namespace Skein.Edge.Inputs;

/// <summary>Reads one row of a series from a program's values. Its strings are in the notation of the training data.</summary>
/// <param name="values">The values by column.</param>
/// <param name="place">Describes the row for messages.</param>
/// <param name="reading">How the training data was read, or null.</param>
/// <param name="missing">The further values that were missing in it, or null.</param>
internal sealed class SeriesRecord(IReadOnlyDictionary<string, object?> values, string place, TableReading? reading, MissingValues? missing)
{
    /// <summary>Returns a cell, or null if it is missing.</summary>
    /// <exception cref="InvalidDataException">The row has no such column.</exception>
    public string? Text(string column, TypedCells? typed = null)
    {
        object? value = ValueOf(column);
        if (Rows.TextOf(column, value) is not { Length: > 0 } text || missing?.Contains(text) == true) return null;
        return typed is null || value is null or string ? text : typed.CellOf(text, value.GetType());
    }

    /// <summary>Returns a number, or NaN if it is missing.</summary>
    /// <exception cref="InvalidDataException">The row has no such column, or the cell is not a number.</exception>
    public double Number(string column, TypedCells? typed = null)
    {
        bool isString = ValueOf(column) is string or JsonElement { ValueKind: JsonValueKind.String };
        string? text = Text(column, typed);
        string? problem = CellConverter.ReadNumber(text, isString, reading?.Find(column), out double value);
        if (reading?.Negates(text) == true) value = -Math.Abs(value);
        return problem is null ? value : throw Invalid(column, problem);
    }

    /// <summary>Returns the name of the row's series; empty if the model has one series.</summary>
    public string Series(IEnumerable<string> groups) =>
        SeriesName.Of([.. groups.Select(group => Text(group) ?? throw Invalid(group, "names no series"))]);

    public SeriesTime Time(TimeColumn time)
    {
        if (time.YearColumn is not { } year)
        {
            return time.Parse(Text(time.Name) ?? "") ?? throw Invalid(time.Name, "is not a time like those of the training data");
        }

        string period = time.JoinPeriod(Text(year), Text(time.Name));
        return time.Parse(period) ?? throw Invalid(time.Name, $"is not a period of the year {CellText.Quote(Text(year))}");
    }

    public InvalidDataException Invalid(string column, string problem) =>
        new($"{place}, column '{column}': {CellText.Quote(Text(column))} {problem}");

    private object? ValueOf(string column) => values is null ? throw new InvalidDataException($"{place} is null")
        : values.TryGetValue(column, out object? value) ? value
        : new NameLookup(values.Keys).IndexOf(column) is >= 0 and var at ? values[values.Keys.ElementAt(at)]
        : throw Rows.Lacks(place, column, [.. values.Keys]);
}
