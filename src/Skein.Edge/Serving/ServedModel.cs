using System.Diagnostics;
using Skein.Data.Images;
using Skein.Edge.Serving;

namespace Skein.Edge;

/// <summary>
/// An exported model of any task whose versions come from a file or from <see cref="LoadAsync"/>. A new version takes over between
/// requests, and one that cannot replace the current version is logged and ignored. Register it with <c>services.AddSkeinModel</c> or
/// <c>services.AddEmptySkeinModel</c>, or construct it. Thread-safe.
/// </summary>
/// <remarks>
/// The methods of other tasks than the model's throw <see cref="InvalidOperationException"/>. So do all predictions and the properties of
/// a version until the model <see cref="IsLoaded"/>.
/// </remarks>
public sealed partial class ServedModel : IDisposable
{
    /// <summary>The model's name in logs, metrics and health reports.</summary>
    public string Name { get; }

    /// <summary>Whether the model has a version to serve. Once it has one, it always has one until it is disposed.</summary>
    public bool IsLoaded => Volatile.Read(ref current) is not null;

    /// <summary>The SHA-256 of the file that is being served, as <c>sha256sum</c> prints it.</summary>
    public string Sha256 => Current.Sha256;

    /// <summary>When the version that is being served took over.</summary>
    public DateTimeOffset LoadedAt => Current.LoadedAt;

    /// <summary>The classes of a classifier or an object detector, spelled as in the training data. Empty for other tasks.</summary>
    public IReadOnlyList<string> Labels => Current.Labels;

    /// <summary>The <see cref="EdgePredictor.PixelRange"/> of the current model, which a reload may change.</summary>
    public PixelRange? PixelRange => Current.PixelRange;

    /// <inheritdoc cref="EdgePredictor.Predict(IReadOnlyDictionary{string, object})"/>
    /// <remarks>A model that was trained with <c>--window</c> adds the row to its series, as <see cref="EdgeSeries"/> does.</remarks>
    public Prediction Predict(IReadOnlyDictionary<string, object?> row) =>
        Use(row, static (version, row) => version.Series?.Predict(row) ?? version.As<EdgePredictor>().Predict(row));

    /// <inheritdoc cref="EdgePredictor.Predict(ReadOnlySpan{byte}, int, int)"/>
    public Prediction Predict(ReadOnlyMemory<byte> pixels, int height, int width) => Use(
        (pixels, height, width), static (version, call) => version.As<EdgePredictor>().Predict(call.pixels.Span, call.height, call.width));

    /// <inheritdoc cref="EdgePredictor.Predict(ReadOnlySpan{byte}, int, int, ScanAxes)"/>
    public Prediction Predict(ReadOnlyMemory<byte> pixels, int height, int width, ScanAxes axes) => Use(
        (pixels, height, width, axes),
        static (version, call) => version.As<EdgePredictor>().Predict(call.pixels.Span, call.height, call.width, call.axes));

    /// <inheritdoc cref="EdgePredictor.PredictMany"/>
    /// <remarks>One version of the model predicts for all the rows.</remarks>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<IReadOnlyDictionary<string, object?>> rows) =>
        Use(rows, static (version, rows) => version.Series?.PredictMany([.. rows]) ?? version.As<EdgePredictor>().PredictMany(rows));

    /// <inheritdoc cref="EdgeSeries.Forget"/>
    public void Forget(string series)
    {
        ObjectDisposedException.ThrowIf(isDisposed, this);
        Volatile.Read(ref current)?.Series?.Forget(series);
    }

    /// <inheritdoc cref="EdgeRecommender.Recommend"/>
    public IReadOnlyList<Recommendation> Recommend(IEnumerable<string> history, int top = 10) =>
        Use((history, top), static (version, call) => version.As<EdgeRecommender>().Recommend(call.history, call.top));

    /// <inheritdoc cref="EdgeRecommender.RecommendWeighted"/>
    public IReadOnlyList<Recommendation> RecommendWeighted(IEnumerable<(string Item, float Weight)> history, int top = 10) =>
        Use((history, top), static (version, call) => version.As<EdgeRecommender>().RecommendWeighted(call.history, call.top));

    /// <inheritdoc cref="EdgeForecaster.Predict"/>
    public IReadOnlyList<Forecast> Forecast(IEnumerable<IReadOnlyDictionary<string, object?>> history, Action<string>? notice = null) =>
        Use((history, notice), static (version, call) => version.Forecast(call.history, call.notice));

    /// <inheritdoc cref="EdgeDetector.Detect(ReadOnlySpan{byte}, int, int)"/>
    public IReadOnlyList<DetectedObject> Detect(ReadOnlyMemory<byte> pixels, int height, int width) => Use(
        (pixels, height, width), static (version, call) => version.As<EdgeDetector>().Detect(call.pixels.Span, call.height, call.width));

    /// <inheritdoc cref="EdgeDetector.Detect(ReadOnlySpan{byte}, int, int, ScanAxes)"/>
    public IReadOnlyList<DetectedObject> Detect(ReadOnlyMemory<byte> pixels, int height, int width, ScanAxes axes) => Use(
        (pixels, height, width, axes),
        static (version, call) => version.As<EdgeDetector>().Detect(call.pixels.Span, call.height, call.width, call.axes));

    /// <inheritdoc cref="EdgeSegmenter.Segment(ReadOnlySpan{byte}, int, int)"/>
    public byte[] Segment(ReadOnlyMemory<byte> pixels, int height, int width) => Use(
        (pixels, height, width), static (version, call) => version.As<EdgeSegmenter>().Segment(call.pixels.Span, call.height, call.width));

    /// <inheritdoc cref="EdgeSegmenter.Segment(ReadOnlySpan{byte}, int, int, int)"/>
    public byte[] Segment(ReadOnlyMemory<byte> pixels, int slices, int height, int width) => Use(
        (pixels, slices, height, width),
        static (version, call) => version.As<EdgeSegmenter>().Segment(call.pixels.Span, call.slices, call.height, call.width));

    /// <inheritdoc cref="EdgeSegmenter.Segment(ReadOnlySpan{float}, int, int, int)"/>
    public byte[] Segment(ReadOnlyMemory<float> values, int slices, int height, int width) => Use(
        (values, slices, height, width),
        static (version, call) => version.As<EdgeSegmenter>().Segment(call.values.Span, call.slices, call.height, call.width));

    /// <inheritdoc cref="EdgeSegmenter.Segment(ReadOnlySpan{byte}, int, int, int, ScanAxes)"/>
    public byte[] Segment(ReadOnlyMemory<byte> pixels, int slices, int height, int width, ScanAxes axes) => Use(
        (pixels, slices, height, width, axes),
        static (version, call) => version.As<EdgeSegmenter>().Segment(call.pixels.Span, call.slices, call.height, call.width, call.axes));

    /// <inheritdoc cref="EdgeSegmenter.Segment(ReadOnlySpan{float}, int, int, int, ScanAxes)"/>
    public byte[] Segment(ReadOnlyMemory<float> values, int slices, int height, int width, ScanAxes axes) => Use(
        (values, slices, height, width, axes),
        static (version, call) => version.As<EdgeSegmenter>().Segment(call.values.Span, call.slices, call.height, call.width, call.axes));

    /// <summary>Runs a model of any task on tensors, such as a language model on token ids.</summary>
    /// <inheritdoc cref="OnnxModel.Run"/>
    public IReadOnlyDictionary<string, OnnxTensor> Run(IReadOnlyDictionary<string, OnnxTensor> inputs) =>
        Use(inputs, static (version, inputs) => version.Run(inputs));

    internal TResult Use<TArgument, TResult>(TArgument argument, Func<ModelVersion, TArgument, TResult> predict)
    {
        long start = metrics.IsTimed ? Stopwatch.GetTimestamp() : 0;
        ModelVersion version = Current;
        while (!version.TryRetain()) version = Current;
        Exception? failure = null;
        try
        {
            return predict(version, argument);
        }
        catch (Exception error)
        {
            failure = error;
            throw;
        }
        finally
        {
            version.Release(metrics);
            if (start != 0) metrics.RecordDuration(Stopwatch.GetElapsedTime(start), failure);
        }
    }
}
