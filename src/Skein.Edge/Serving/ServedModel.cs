using System.Diagnostics;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Logging;
using Skein.Data.Images;
using Skein.Edge.Serving;

namespace Skein.Edge;

/// <summary>
/// An exported model of any task that follows its file: a new version takes over between requests, and a file that cannot replace the
/// current version is logged and ignored. Register it with <c>services.AddSkeinModel</c>. The methods of other tasks than the model's throw
/// <see cref="InvalidOperationException"/>. Thread-safe.
/// </summary>
public sealed class ServedModel : IDisposable
{
    private readonly object reloading = new();
    private readonly ModelFile file;
    private readonly ServedModelOptions options;
    private readonly ModelMetrics metrics;
    private readonly TimeProvider time;
    private readonly ILogger logger;
    private readonly ITimer timer;
    private readonly VersionLoader loader;
    private ModelVersion? current;
    private volatile string? problem;

    internal ServedModel(
        string name, string path, VersionLoader loader, ServedModelOptions options, ModelMetrics metrics, TimeProvider time, ILogger logger)
    {
        Name = name;
        file = new(path);
        this.options = options;
        this.metrics = metrics;
        this.time = time;
        this.logger = logger;
        this.loader = loader;
        current = Load(file.Read(), previous: null);
        logger.LogInformation("The model {Model} is loaded from {Path}, with the SHA-256 {Sha256}", name, path, current.Sha256);
        timer = time.CreateTimer(_ => Check(), null, options.CheckInterval, options.CheckInterval);
    }

    /// <summary>The model's name in logs, metrics and health reports.</summary>
    public string Name { get; }

    /// <summary>The SHA-256 of the file that is being served, as <c>sha256sum</c> prints it.</summary>
    public string Sha256 => Current.Sha256;

    /// <summary>When the version that is being served took over.</summary>
    public DateTimeOffset LoadedAt => Current.LoadedAt;

    /// <summary>The classes of a classifier or an object detector, spelled as in the training data. Empty for other tasks.</summary>
    public IReadOnlyList<string> Labels => Current.Labels;

    /// <summary>The <see cref="EdgePredictor.PixelRange"/> of the current model, which a reload may change.</summary>
    public PixelRange? PixelRange => Current.PixelRange;

    private ModelVersion Current => Volatile.Read(ref current) ?? throw new ObjectDisposedException(Name);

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
    public void Forget(string series) => Current.Series?.Forget(series);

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

    /// <summary>Reads the file now, without waiting for the next check.</summary>
    /// <returns>Whether the file's content is now being served. If not, the log and the health check give the reason.</returns>
    public bool Reload()
    {
        lock (reloading)
        {
            Update(isForced: true);
            return problem is null;
        }
    }

    /// <summary>Stops following the file, and frees the model once the running predictions have ended.</summary>
    public void Dispose()
    {
        timer.Dispose();
        Interlocked.Exchange(ref current, null)?.Release(metrics);
    }

    internal HealthCheckResult CheckHealth()
    {
        ModelVersion version = Current;
        Dictionary<string, object> data = new() { ["path"] = file.Path, ["sha256"] = version.Sha256, ["loaded_at"] = version.LoadedAt };
        // Requests still succeed, and a restart would fail on the same file, so the state is never unhealthy.
        return problem is { } reason
            ? HealthCheckResult.Degraded($"an earlier version is being served: {reason}", data: data)
            : HealthCheckResult.Healthy(data: data);
    }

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

    private void Check()
    {
        // A slow load or a file system that hangs must not pile up threads.
        if (!Monitor.TryEnter(reloading)) return;
        try
        {
            Update(isForced: false);
        }
        finally
        {
            Monitor.Exit(reloading);
        }
    }

    private void Update(bool isForced)
    {
        if (Volatile.Read(ref current) is not { } old) return;
        try
        {
            if ((isForced ? file.Read() : file.ReadIfChanged()) is not { } content) return;
            if (content.Sha256 != old.Sha256)
            {
                ModelVersion next = Load(content, old);
                bool isDisposed = Interlocked.CompareExchange(ref current, next, old) != old;
                (isDisposed ? next : old).Release(metrics);
                if (isDisposed) return;
                metrics.CountReload("loaded");
                logger.LogInformation("The model {Model} is reloaded from {Path}, with the SHA-256 {Sha256}", Name, file.Path, next.Sha256);
            }

            problem = null;
        }
        catch (Exception error)
        {
            // On the timer's thread, any exception would end the process. An unreadable file is tried at every check, but logged once.
            bool isRepeated = error is IOException or UnauthorizedAccessException && error.Message == problem;
            if (isRepeated || !(isForced || file.IsSteady)) return;
            problem = error.Message;
            metrics.CountReload("refused");
            logger.LogWarning("The model {Model} keeps its version with the SHA-256 {Sha256}: {Problem}", Name, old.Sha256, error.Message);
        }
    }

    private ModelVersion Load(ModelContent content, ModelVersion? previous)
    {
        var loaded = OnnxModel.Load(content.Bytes, file.Path, options.Threads, options.ConfigureSession);
        ModelVersion version = loaded.HandTo(model => loader(model, previous));
        (version.Sha256, version.LoadedAt) = (content.Sha256, time.GetUtcNow());
        version.SendWarningsTo(warning => logger.LogWarning("The model {Model} warns: {Warning}", Name, warning));
        metrics.Add(version);
        return version;
    }
}
