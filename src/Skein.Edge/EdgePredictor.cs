using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using System.Text.Json.Nodes;
using Microsoft.ML.OnnxRuntime;
using Skein.Data;
using Skein.Data.Images;
using Skein.Edge.Runtime;
using Skein.Preprocessing.Images;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Records;

namespace Skein.Edge;

/// <summary>
/// Predicts from raw columns, text or pixels with a classifier, regressor or anomaly detector that Skein has exported. Thread-safe.
/// </summary>
public sealed class EdgePredictor : IDisposable
{
    private const int BatchSize = 1024;

    private readonly OnnxModel model;
    private IOException? tokenizerError;

    internal EdgePredictor(OnnxModel model)
    {
        this.model = model;
        if (model.ReadTask() is var task && ClassFor(task) is { } other)
        {
            throw new InvalidDataException(
                $"{model.Name} has the task '{task}', which does not give one prediction for each row: open it with {other}, or serve it "
                + "with AddSkeinModel(path), without a record type");
        }

        Outputs = new PredictionOutputs(model);
        Pixels = PixelInput.Of(model);
        Table = model.ReadMetadata(OnnxModel.DescriptionKey, json => OpenTable(json?["preprocessing"]));
    }

    /// <summary>The classes, spelled as in the training data. Empty for regression and anomaly detection.</summary>
    public IReadOnlyList<string> Labels => Outputs.Labels;

    /// <summary>The file's inputs: a table's columns, the one input <c>image</c>, or a BERT model's token ids and masks.</summary>
    public IReadOnlyList<OnnxValueInfo> Inputs => model.Inputs;

    /// <summary>
    /// Maps the values of a scan or a 16-bit image to the pixels that this model takes. Null if it has learned only from 8-bit images,
    /// which need no mapping by the caller.
    /// </summary>
    public PixelRange? PixelRange => Pixels?.ScanRange;

    internal OnnxModel Model => model;

    internal PredictionOutputs Outputs { get; }

    /// <summary>Null unless the model takes columns.</summary>
    internal TableSession? Table { get; }

    /// <summary>Null unless the model takes images.</summary>
    internal PixelInput? Pixels { get; }

    /// <summary>Whether the file is a BERT model.</summary>
    internal bool TakesTokens => model.Inputs.Select(static input => input.Name).SequenceEqual(BertInput.Names);

    /// <summary>
    /// Returns how many values of each column and kind were <see cref="Prediction.Unusual"/> since the model was opened, including the
    /// counts of zero. Empty unless the model takes columns.
    /// </summary>
    public IReadOnlyDictionary<UnusualValue, long> CountUnusual() =>
        new Dictionary<UnusualValue, long>(Table?.Columns.SelectMany(static column => column.Monitor.Counts) ?? []);

    /// <inheritdoc cref="OnnxModel.Open(string, int)"/>
    public static EdgePredictor Open(string path, int threads = 0) => Open(path, configure: null, threads);

    /// <inheritdoc cref="OnnxModel.Open(string, Action{SessionOptions}, int)"/>
    public static EdgePredictor Open(string path, Action<SessionOptions>? configure, int threads = 0) =>
        OnnxModel.Open(path, configure, threads).HandTo(static model => new EdgePredictor(model));

    /// <summary>Opens a table or text model to predict for records.</summary>
    /// <typeparam name="TRow">Has a public property or field for each of the model's columns.</typeparam>
    /// <param name="path">A file that <c>skein export</c> wrote.</param>
    /// <param name="threads">The most threads that one prediction uses. Default 0: one for each available processor.</param>
    /// <exception cref="IOException">The file cannot be read.</exception>
    /// <exception cref="InvalidDataException">
    /// The file is damaged or takes no columns, a column has no member, or a member's type cannot hold its column.
    /// </exception>
    public static EdgePredictor<TRow> Open<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(string path, int threads = 0) =>
        OnnxModel.Open(path, threads).HandTo(static model => new EdgePredictor<TRow>(new(model), series: null));

    /// <summary>Predicts for one row.</summary>
    /// <param name="row">
    /// The value of each column, by name: a number, string, bool, date, list of numbers or <see cref="JsonElement"/>, or null if it is
    /// missing. Strings are read as the training data was, so <c>NA</c> is missing too. Other columns are ignored. A text is
    /// tokenized and truncated as in training.
    /// </param>
    /// <exception cref="InvalidDataException">
    /// A column is absent, or its value has the wrong type; the message names it. Or a BERT model was exported without its tokenizer.
    /// </exception>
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

    /// <summary>Predicts for one upright image of any size, which is resized and converted as the training images were.</summary>
    /// <param name="pixels">
    /// Row after row, with the channels of a pixel together: gray, RGB, or RGBA. Alpha is not premultiplied, and transparent pixels are put
    /// on white.
    /// </param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The model takes no images, or the bytes are not an image of this size.</exception>
    public Prediction Predict(ReadOnlySpan<byte> pixels, int height, int width)
    {
        Dictionary<string, OnnxTensor> inputs =
            Pixels?.Convert(pixels, height, width) ?? RawInputs.Of(model, pixels.ToArray(), height, width);
        return Outputs.Run(model, inputs, count: 1).Single();
    }

    /// <summary>Predicts for a slice of a scan in any orientation, which is turned as the training slices were.</summary>
    /// <exception cref="ArgumentException">
    /// The bytes are not an image of this size, or the slice needs turning, but the model has learned from images as they were stored.
    /// </exception>
    public Prediction Predict(ReadOnlySpan<byte> pixels, int height, int width, ScanAxes axes)
    {
        ArgumentNullException.ThrowIfNull(axes);
        if (Pixels is null) throw new ArgumentException($"{model.Name} is not an image classifier from 'skein export': pass no axes");
        (byte[] turned, VoxelOrder view) = Pixels.Turn(pixels, height, width, axes);
        return Predict(turned, view.Size.Height, view.Size.Width);
    }

    /// <summary>Predicts for rows in batches, which is faster than one at a time. The results are in the rows' order.</summary>
    /// <param name="rows">The rows, each as in <see cref="Predict(IReadOnlyDictionary{string, object})"/>.</param>
    /// <exception cref="InvalidDataException">A column is absent, or a value has the wrong type; the message names both.</exception>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<IReadOnlyDictionary<string, object?>> rows)
    {
        ArgumentNullException.ThrowIfNull(rows);
        if (Table is not null) return Table.PredictMany(rows, Table.Write);
        RequireTokenizer();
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

    /// <exception cref="InvalidDataException">The file is a BERT model that takes only token ids.</exception>
    /// <exception cref="IOException">Its tokenizer could not be loaded.</exception>
    internal void RequireTokenizer()
    {
        if (Table is not null || !TakesTokens) return;
        if (tokenizerError is not null) throw new IOException(tokenizerError.Message, tokenizerError);
        throw new InvalidDataException(
            $"{model.Name} was exported without its tokenizer, so it takes no text: export the model again with 'skein export', or pass "
            + "token ids to Run");
    }

    private TableSession? OpenTable(JsonNode? preprocessing) => (string?)preprocessing?["kind"] switch
    {
        "table" => TableSession.OfTable(model, Outputs, preprocessing!),
        "text" when TryLoadTokenizer() is { } bert => TableSession.OfText(model, Outputs, preprocessing!, bert),
        _ => null,
    };

    // A program that passes token ids must start without a writable temporary folder too.
    private BertInput? TryLoadTokenizer()
    {
        try
        {
            return model.LoadTokenizer();
        }
        catch (IOException error)
        {
            tokenizerError = error;
            return null;
        }
    }

    private static string? ClassFor(string? task) => task switch
    {
        "recommend" => "EdgeRecommender",
        "forecast" => "EdgeForecaster",
        "detection" => "EdgeDetector",
        EdgeSegmenter.Task => "EdgeSegmenter",
        _ => null,
    };
}
