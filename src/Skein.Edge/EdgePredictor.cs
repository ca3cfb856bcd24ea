using System.Text.Json;
using Skein.Data;
using Skein.Edge.Inputs;

namespace Skein.Edge;

/// <summary>Predicts from raw columns or pixels with a classifier or regressor that Skein has exported. Thread-safe.</summary>
public sealed class EdgePredictor : IDisposable
{
    private const string PredictionOutput = "prediction", ProbabilitiesOutput = "probabilities";
    private const int BatchSize = 1024;

    private readonly OnnxModel model;
    private readonly TableInputs? table;

    private EdgePredictor(OnnxModel model)
    {
        this.model = model;
        Labels = ReadLabels(model);
        bool isValid = Labels.Count == 0
            ? Has(PredictionOutput, typeof(float))
            : Has(PredictionOutput, typeof(string)) && Has(ProbabilitiesOutput, typeof(float));
        if (!isValid)
        {
            throw new InvalidDataException(
                $"{model.Name} is not a classifier or regressor from 'skein export': its outputs are "
                + $"{string.Join(", ", model.Outputs.Select(static output => output.Name))}. Run it with {nameof(OnnxModel)} instead");
        }

        table = TableInputs.Of(model);

        bool Has(string name, Type type) => model.Outputs.Any(output => output.Name == name && output.ElementType == type);
    }

    /// <summary>The classes, spelled as in the training data. Empty for regression.</summary>
    public IReadOnlyList<string> Labels { get; }

    /// <summary>The columns that the model needs, or the one input <c>image</c>.</summary>
    public IReadOnlyList<OnnxValueInfo> Inputs => model.Inputs;

    /// <summary>
    /// Returns how many values of each column and kind were <see cref="Prediction.Unusual"/> since the model was opened, including the
    /// counts of zero. Empty unless the model takes columns.
    /// </summary>
    public IReadOnlyDictionary<UnusualValue, long> CountUnusual() => new Dictionary<UnusualValue, long>(table?.Counts ?? []);

    /// <inheritdoc cref="OnnxModel.Open"/>
    public static EdgePredictor Open(string path, int threads = 0)
    {
        var model = OnnxModel.Open(path, threads);
        try
        {
            return new EdgePredictor(model);
        }
        catch
        {
            model.Dispose();
            throw;
        }
    }

    /// <summary>Predicts for one row.</summary>
    /// <param name="row">
    /// The value of each column, by name: a number, string, bool, date, list of numbers or <see cref="JsonElement"/>, or null if it is
    /// missing. Strings are read as the training data was. Other columns are ignored.
    /// </param>
    /// <exception cref="InvalidDataException">A column is absent, or its value has the wrong type; the message names it.</exception>
    public Prediction Predict(IReadOnlyDictionary<string, object?> row) => PredictMany([row])[0];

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
        Run(RawInputs.Of(model, pixels.ToArray(), height, width), count: 1).Single();

    /// <summary>Predicts for rows in batches, which is faster than one at a time. The results are in the rows' order.</summary>
    /// <param name="rows">The rows, each as in <see cref="Predict(IReadOnlyDictionary{string, object})"/>.</param>
    /// <exception cref="InvalidDataException">A column is absent, or a value has the wrong type; the message names both.</exception>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<IReadOnlyDictionary<string, object?>> rows)
    {
        ArgumentNullException.ThrowIfNull(rows);
        var results = new List<Prediction>();
        foreach (Dictionary<string, string?>[] records in rows.Select(row => table?.ToText(row) ?? Rows.ToText(row)).Chunk(BatchSize))
        {
            var unusual = new List<UnusualValue>?[records.Length];
            var batch = Rows.Of(records, row => $"row {results.Count + row + 1}");
            results.AddRange(Run(table?.Read(batch, unusual) ?? RawInputs.Of(model, batch), batch.Count, unusual));
        }

        return results;
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    private static string[] ReadLabels(OnnxModel model)
    {
        try
        {
            string[]? labels = JsonSerializer.Deserialize<string[]>(model.Metadata.GetValueOrDefault("labels", "[]"));
            return labels is not null && labels.Distinct().Count(static label => label is not null) == labels.Length
                ? labels
                : throw new JsonException();
        }
        catch (JsonException error)
        {
            throw new InvalidDataException($"the metadata 'labels' of {model.Name} is not a JSON list of distinct strings", error);
        }
    }

    private IEnumerable<Prediction> Run(Dictionary<string, OnnxTensor> inputs, int count, List<UnusualValue>?[]? unusual = null)
    {
        IReadOnlyDictionary<string, OnnxTensor> outputs = model.Run(inputs);
        OnnxTensor predicted = outputs[PredictionOutput];
        float[] probabilities = Labels.Count == 0 ? [] : outputs[ProbabilitiesOutput].As<float>();
        if (predicted.Values.Length != count || probabilities.Length != (long)count * Labels.Count)
        {
            throw new InvalidDataException($"{model.Name} does not return one prediction for each row, and one probability for each label");
        }

        return Enumerable.Range(0, count).Select(row => new Prediction(
            Labels.Count == 0 ? null : predicted.As<string>()[row], Labels.Count == 0 ? predicted.As<float>()[row] : null,
            Labels.Index().ToDictionary(static label => label.Item, label => probabilities[(row * Labels.Count) + label.Index]))
        {
            Unusual = unusual?[row] ?? (IReadOnlyList<UnusualValue>)[],
        });
    }
}

/// <summary>A model's result for one row or image.</summary>
/// <param name="Label">The predicted class; null for regression.</param>
/// <param name="Value">The predicted number; null for classification.</param>
/// <param name="Probabilities">The probability of each class; empty for regression.</param>
public sealed record Prediction(string? Label, float? Value, IReadOnlyDictionary<string, float> Probabilities)
{
    /// <summary>The row's values that are unlike the training data, and so make the result less reliable. Usually empty.</summary>
    public IReadOnlyList<UnusualValue> Unusual { get; init; } = [];
}
