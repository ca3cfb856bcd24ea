using Skein.Data.Csv;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>The columns that a trained model needs from a program's rows, and its way of reading their strings. Thread-safe.</summary>
internal sealed class ModelCells
{
    private static readonly NumberParser Comma = new(',');

    private readonly ColumnMonitor[] monitors;
    private readonly NameLookup inputs;
    private readonly HashSet<string> needed;

    public ModelCells(TablePreprocessor preprocessor)
    {
        monitors = ColumnMonitor.Of(preprocessor.ToJson(), preprocessor.Reading);
        string[] names = Array.ConvertAll(monitors, static monitor => monitor.Name);
        inputs = new(names);
        needed = [.. names.Concat(preprocessor.Reading?.Window?.ReadColumns() ?? []).Select(NameLookup.Simplify)];
    }

    /// <summary>Returns whether the model reads a column to predict.</summary>
    public bool Needs(string column) => needed.Contains(NameLookup.Simplify(column));

    /// <summary>Returns the cell, with a decimal point, that the exported model would read for a string. Null is missing.</summary>
    public string? CellOf(string column, string? text)
    {
        if (text is null || inputs.IndexOf(column) is not (>= 0 and var at)) return text;
        if (monitors[at].MeansMissing(text)) return null;
        return monitors[at] is { Type: "number", Reading.DecimalMark: ',' } && Comma.TryParse(text, out _)
            ? text.Replace(".", "", StringComparison.Ordinal).Replace(',', '.')
            : text;
    }
}
