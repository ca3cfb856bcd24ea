using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Csv;

namespace Skein.Edge.Inputs;

/// <summary>Reads a program's records as a table model's training data was read, and finds their unusual values. Thread-safe.</summary>
internal sealed class TableInputs
{
    private const string DescriptionKey = "skein.model";

    private readonly (OnnxValueInfo Input, ColumnMonitor Monitor)[] columns;
    private readonly MissingValues? missing;
    private readonly TableReading? reading;
    private readonly NameLookup names;

    private TableInputs(OnnxModel model, JsonNode preprocessing)
    {
        reading = TableReading.FromJson(preprocessing["reading"]);
        missing = MissingValues.Of(reading?.Missing);
        ColumnMonitor[] monitors = ColumnMonitor.Of(preprocessing, reading);
        var known = new NameLookup(monitors.Select(static monitor => monitor.Name));
        // The inputs are in the columns' order, which identifies one that was renamed because an output has its name.
        columns = [.. model.Inputs.Select((input, position) =>
            (input, monitors.ElementAtOrDefault(known.IndexOf(input.Name) is >= 0 and var at ? at : position)
                ?? throw new JsonException($"it does not describe the input '{input.Name}'")))];
        names = new(model.Inputs.Select(static input => input.Name));
    }

    /// <summary>The number of unusual values so far, for every column and kind.</summary>
    public IEnumerable<KeyValuePair<UnusualValue, long>> Counts => columns.SelectMany(static column => column.Monitor.Counts);

    /// <summary>Returns null unless the file holds a table model.</summary>
    /// <exception cref="InvalidDataException">The file's description of its columns is damaged.</exception>
    public static TableInputs? Of(OnnxModel model)
    {
        try
        {
            JsonNode? preprocessing = JsonNode.Parse(model.Metadata.GetValueOrDefault(DescriptionKey, "{}"))?["preprocessing"];
            return (string?)preprocessing?["kind"] == "table" ? new(model, preprocessing) : null;
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or FormatException or ArgumentException)
        {
            throw new InvalidDataException($"the metadata '{DescriptionKey}' of {model.Name} is damaged: {error.Message}", error);
        }
    }

    /// <summary>Converts a record to text with decimal points. Only its strings can be in the training data's notation.</summary>
    public Dictionary<string, string?> ToText(IReadOnlyDictionary<string, object?> record)
    {
        Dictionary<string, string?> texts = Rows.ToText(record);
        if (reading is null) return texts;
        foreach ((string column, object? value) in record)
        {
            if (texts[column] is not { } text) continue;
            if (missing?.Contains(text) == true) texts[column] = null;
            else if (value is string or JsonElement { ValueKind: JsonValueKind.String } && text.AsSpan().ContainsAny('.', ',')
                && MonitorOf(column)?.Reading?.DecimalMark == ',' && new NumberParser(',').TryParse(text, out _))
            {
                texts[column] = string.Concat(text.Select(static c => c switch { '.' => ',', ',' => '.', _ => c }));
            }
        }

        return texts;
    }

    /// <summary>Converts records to the model's inputs.</summary>
    /// <param name="records">The results of <see cref="ToText"/>.</param>
    /// <param name="unusual">Receives the unusual values of each record that has any.</param>
    /// <exception cref="InvalidDataException">A column is absent, or a value cannot be read; the message names both.</exception>
    public Dictionary<string, OnnxTensor> Read(Rows records, List<UnusualValue>?[] unusual)
    {
        Rows rows = records with { IsDayFirst = name => MonitorOf(name)?.DayFirst };
        return columns.ToDictionary(static column => column.Input.Name, column => Read(column.Input, column.Monitor, rows, Report));

        void Report(int row, UnusualValue? value)
        {
            if (value is not null) (unusual[row] ??= []).Add(value);
        }
    }

    private static OnnxTensor Read(OnnxValueInfo input, ColumnMonitor monitor, Rows rows, Action<int, UnusualValue?> report)
    {
        if (monitor.Type is "number" or "boolean" or "datetime")
        {
            double[] values = Numbers(input.Name, monitor, rows, report);
            return input.ElementType == typeof(double)
                ? new(values, rows.Count)
                : new(Array.ConvertAll(values, static value => (float)value), rows.Count);
        }

        OnnxTensor tensor = RawInputs.Column(input, rows);
        if (tensor.Values is string[] texts)
        {
            for (int row = 0; row < texts.Length; row++) report(row, monitor.Check(texts[row] = monitor.Respell(texts[row])));
            return tensor;
        }

        double[] elements = Array.ConvertAll(tensor.As<float>(), static value => (double)value);
        int width = elements.Length / rows.Count;
        for (int row = 0; row < rows.Count; row++) report(row, monitor.Check(elements.AsSpan(row * width, width)));
        return tensor;
    }

    private static double[] Numbers(string name, ColumnMonitor monitor, Rows rows, Action<int, UnusualValue?> report)
    {
        bool isDate = monitor.Type == "datetime";
        (Cells cells, double[] values) = (rows[name], isDate ? RawInputs.Dates(rows, name) : RawInputs.Numbers(rows, name));
        for (int row = 0; row < values.Length; row++)
        {
            Disagreement? found = double.IsNaN(values[row]) ? null
                : isDate ? monitor.Reading?.CheckTime(ref values[row], DateText.OffsetOf(cells.Text(row)))
                : monitor.Reading?.CheckNumber(values[row], NumberParser.SignOf(cells.Text(row)));
            if (found is { IsRefused: true, Problem: var problem }) throw rows.Invalid(row, name, problem);
            if (found is not null) report(row, monitor.Count(UnusualKind.Notation));
            report(row, monitor.Check(values[row]));
        }

        return values;
    }

    private ColumnMonitor? MonitorOf(string column) => names.IndexOf(column) is >= 0 and var at ? columns[at].Monitor : null;
}
