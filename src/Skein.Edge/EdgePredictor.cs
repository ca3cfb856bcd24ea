using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Records;
using Skein.Edge.Inputs;
using Skein.Edge.Runtime;

namespace Skein.Edge;

/// <summary>
/// Predicts from raw columns or pixels with a classifier, regressor or anomaly detector that Skein has exported. Thread-safe.
/// </summary>
public sealed class EdgePredictor : IDisposable
{
    private const string DescriptionKey = "skein.model";
    private const int BatchSize = 1024;

    private readonly OnnxModel model;

    private EdgePredictor(OnnxModel model)
    {
        this.model = model;
        try
        {
            JsonNode? description = JsonNode.Parse(model.Metadata.GetValueOrDefault(DescriptionKey, "{}"));
            TaskName = (string?)description?["task"];
            if (ClassFor(TaskName) is { } other)
            {
                throw new InvalidDataException(
                    $"{model.Name} has the task '{TaskName}', which does not give one prediction for each row: open it with {other}");
            }

            Outputs = new PredictionOutputs(model);
            JsonNode? preprocessing = description?["preprocessing"];
            Table = (string?)preprocessing?["kind"] == "table" ? new TableSession(model, Outputs, preprocessing) : null;
        }
        catch (Exception error) when (error is JsonException or InvalidOperationException or FormatException or ArgumentException)
        {
            throw new InvalidDataException($"the metadata '{DescriptionKey}' of {model.Name} is damaged: {error.Message}", error);
        }
    }

    /// <summary>The classes, spelled as in the training data. Empty for regression and anomaly detection.</summary>
    public IReadOnlyList<string> Labels => Outputs.Labels;

    /// <summary>The columns that the model needs, or the one input <c>image</c>.</summary>
    public IReadOnlyList<OnnxValueInfo> Inputs => model.Inputs;

    /// <summary>The task, as <c>model.json</c> spells it.</summary>
    internal string? TaskName { get; }

    internal OnnxModel Model => model;

    internal PredictionOutputs Outputs { get; }

    /// <summary>Null unless the model takes columns.</summary>
    internal TableSession? Table { get; }

    /// <summary>
    /// Returns how many values of each column and kind were <see cref="Prediction.Unusual"/> since the model was opened, including the
    /// counts of zero. Empty unless the model takes columns.
    /// </summary>
    public IReadOnlyDictionary<UnusualValue, long> CountUnusual() =>
        new Dictionary<UnusualValue, long>(Table?.Columns.SelectMany(static column => column.Monitor.Counts) ?? []);

    /// <inheritdoc cref="OnnxModel.Open"/>
    public static EdgePredictor Open(string path, int threads = 0) => Own(OnnxModel.Open(path, threads), static predictor => predictor);

    /// <summary>Opens a table model to predict for records.</summary>
    /// <typeparam name="TRow">Has a public property or field for each of the model's columns.</typeparam>
    /// <param name="path">A file that <c>skein export</c> wrote.</param>
    /// <param name="threads">The most threads that one prediction uses. Default 0: one for each available processor.</param>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">
    /// The file is damaged or not a table model, a column has no member, or a member's type cannot hold its column.
    /// </exception>
    public static EdgePredictor<TRow> Open<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(string path, int threads = 0) =>
        For<TRow>(OnnxModel.Open(path, threads));

    /// <summary>Predicts for one row.</summary>
    /// <param name="row">
    /// The value of each column, by name: a number, string, bool, date, list of numbers or <see cref="JsonElement"/>, or null if it is
    /// missing. Strings are read as the training data was, so <c>NA</c> is missing too. Other columns are ignored.
    /// </param>
    /// <exception cref="InvalidDataException">A column is absent, or its value has the wrong type; the message names it.</exception>
    public Prediction Predict(IReadOnlyDictionary<string, object?> row)
    {
        ArgumentNullException.ThrowIfNull(row);
        return Table?.Predict(row, Table.Write) ?? PredictMany([row])[0];
    }

    /// <summary>Predicts for one sample, with a model that has no preprocessing and takes one tensor of features.</summary>
    /// <param name="features">The sample's features in row-major order.</param>
    /// <exception cref="InvalidDataException">The model takes columns or pixels, or another number of features.</exception>
    public Prediction Predict(ReadOnlySpan<float> features) =>
        Predict(new Dictionary<string, object?> { [model.Inputs[0].Name] = features.ToArray() });

    /// <summary>Predicts for one image.</summary>
    /// <param name="pixels">Row after row, with the channels of a pixel together: grey, or red, green and blue.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The model takes no images, or none of this size or number of channels.</exception>
    public Prediction Predict(ReadOnlySpan<byte> pixels, int height, int width) =>
        Outputs.Run(model, RawInputs.Of(model, pixels.ToArray(), height, width), count: 1).Single();

    /// <summary>Predicts for rows in batches, which is faster than one at a time. The results are in the rows' order.</summary>
    /// <param name="rows">The rows, each as in <see cref="Predict(IReadOnlyDictionary{string, object})"/>.</param>
    /// <exception cref="InvalidDataException">A column is absent, or a value has the wrong type; the message names both.</exception>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<IReadOnlyDictionary<string, object?>> rows)
    {
        ArgumentNullException.ThrowIfNull(rows);
        if (Table is not null) return Table.PredictMany(rows, Table.Write);
        var results = new List<Prediction>();
        foreach (Dictionary<string, string?>[] records in rows.Select(Rows.ToText).Chunk(BatchSize))
        {
            var batch = Rows.Of(records, row => $"row {results.Count + row + 1}");
            results.AddRange(Outputs.Run(model, RawInputs.Of(model, batch), batch.Count));
        }

        return results;
    }

    /// <summary>Frees the model. No prediction may be running.</summary>
    public void Dispose()
    {
        model.Dispose();
        Table?.Dispose();
    }

    /// <summary>Returns a predictor for records that owns <paramref name="model"/>, which is disposed if it is refused.</summary>
    internal static EdgePredictor<TRow> For<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(OnnxModel model) =>
        Own(model, static predictor => new EdgePredictor<TRow>(predictor));

    private static T Own<T>(OnnxModel model, Func<EdgePredictor, T> wrap)
    {
        try
        {
            return wrap(new EdgePredictor(model));
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    private static string? ClassFor(string? task) => task switch
    {
        "recommend" => "EdgeRecommender",
        "forecast" => "EdgeForecaster",
        "detection" => "EdgeDetector",
        _ => null,
    };
}
