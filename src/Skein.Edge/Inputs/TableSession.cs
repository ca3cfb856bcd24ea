using System.Collections.Concurrent;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Edge.Runtime;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;

namespace Skein.Edge.Inputs;

/// <summary>Writes all columns of a program's row to the row <paramref name="index"/> of a batch.</summary>
internal delegate void RowWriter<in TRow>(TRow row, InputBatch batch, int index);

/// <summary>Runs an exported table model, or a BERT model of a table's text column, on a program's rows. Thread-safe.</summary>
internal sealed class TableSession : IDisposable
{
    private const int BatchSize = 1024;

    private readonly Func<int, InputBatch> createBatch;

    // Creating the tensors of one row takes about as long as running the model, so they are reused.
    private readonly ConcurrentQueue<InputBatch> idle = new();

    private TableSession(
        JsonNode preprocessing, TableReading? reading, IReadOnlyList<OnnxValueInfo> inputs, ColumnMonitor[] monitors,
        Func<int, InputBatch> createBatch)
    {
        this.createBatch = createBatch;
        Target = (string?)preprocessing["target"]?["name"];
        Reading = reading;
        var known = new NameLookup(monitors.Select(static monitor => monitor.Name));
        // The inputs are in the columns' order, which identifies one that was renamed because an output has its name.
        Columns = [.. inputs.Select((input, position) => new InputColumn(
            position, input,
            monitors.ElementAtOrDefault(known.IndexOf(input.Name) is >= 0 and var at ? at : position)
                ?? throw new JsonException($"it does not describe the input '{input.Name}'"),
            Reading))];
    }

    public InputColumn[] Columns { get; }

    /// <summary>How the training data was read; null if the model does not record it.</summary>
    public TableReading? Reading { get; }

    /// <summary>The column that the model predicts.</summary>
    public string? Target { get; }

    /// <summary>Returns the session of a model whose preprocessing has the kind <c>table</c>.</summary>
    /// <exception cref="JsonException">The description of the columns is damaged.</exception>
    public static TableSession OfTable(OnnxModel model, PredictionOutputs outputs, JsonNode preprocessing)
    {
        var reading = TableReading.FromJson(preprocessing[TableReading.Field]);
        ColumnMonitor[] monitors = ColumnMonitor.Of(preprocessing, reading);
        return new(preprocessing, reading, model.Inputs, monitors, rows => new BatchTensors(model, outputs, rows));
    }

    /// <summary>Returns the session of a model whose preprocessing has the kind <c>text</c>.</summary>
    /// <exception cref="JsonException">The description of the column is damaged.</exception>
    public static TableSession OfText(OnnxModel model, PredictionOutputs outputs, JsonNode preprocessing, BertInput bert)
    {
        var reading = TableReading.FromJson(preprocessing[TableReading.Field]);
        string column = (string?)preprocessing["column"] ?? throw new JsonException("it names no text column");
        var monitor = ColumnMonitor.OfPretrainedText(column, reading);
        var input = new OnnxValueInfo(column, typeof(string), [-1]);
        return new(preprocessing, reading, [input], [monitor], rows => new TextBatch(model, outputs, bert, monitor, rows));
    }

    /// <exception cref="InvalidDataException">A value cannot be read; the message names its column.</exception>
    public Prediction Predict<TRow>(TRow row, RowWriter<TRow> write)
    {
        if (!idle.TryDequeue(out InputBatch? batch)) batch = createBatch(1);
        try
        {
            batch.Reset();
            write(row, batch, 0);
            batch.Run();
            return batch.Result(0);
        }
        finally
        {
            idle.Enqueue(batch);
        }
    }

    /// <exception cref="InvalidDataException">A value cannot be read; the message names its row and column.</exception>
    public List<Prediction> PredictMany<TRow>(IEnumerable<TRow> rows, RowWriter<TRow> write)
    {
        List<Prediction> results = [];
        foreach (TRow[] chunk in rows.Chunk(BatchSize))
        {
            using InputBatch batch = createBatch(chunk.Length);
            batch.FirstRow = results.Count + 1;
            for (int row = 0; row < chunk.Length; row++)
            {
                write(chunk[row] ?? throw new ArgumentException($"row {batch.FirstRow + row} is null", nameof(rows)), batch, row);
            }

            batch.Run();
            for (int row = 0; row < chunk.Length; row++) results.Add(batch.Result(row));
        }

        return results;
    }

    /// <summary>The <see cref="RowWriter{TRow}"/> for values by name.</summary>
    public void Write(IReadOnlyDictionary<string, object?> row, InputBatch batch, int index)
    {
        string[]? keys = null;
        NameLookup? lookup = null;
        foreach (InputColumn column in Columns)
        {
            if (!row.TryGetValue(column.InputName, out object? value))
            {
                keys ??= [.. row.Keys];
                int at = (lookup ??= new(keys)).IndexOf(column.InputName);
                value = at >= 0 ? row[keys[at]] : throw Rows.Lacks($"row {batch.FirstRow + index}", column.InputName, keys);
            }

            Type type = value is null or JsonElement { ValueKind: JsonValueKind.String } ? typeof(string) : value.GetType();
            column.WriteText(batch, index, Rows.TextOf(column.InputName, value), type);
        }
    }

    public void Dispose()
    {
        while (idle.TryDequeue(out InputBatch? batch)) batch.Dispose();
    }
}
