using System.Diagnostics;
using System.Diagnostics.CodeAnalysis;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Logging;
using Skein.Data.Csv;
using Skein.Data.Records;
using Skein.Edge.Serving;

namespace Skein.Edge;

/// <summary>
/// An exported table model that follows its file: a new version takes over between requests, and a file that cannot replace the current
/// version is logged and ignored. Register it with <c>services.AddSkeinModel</c>. Thread-safe.
/// </summary>
/// <inheritdoc cref="EdgePredictor{TRow}" path="/typeparam"/>
public sealed class ServedModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow> : IDisposable
{
    private readonly object reloading = new();
    private readonly ModelFile file;
    private readonly int threads;
    private readonly ModelMetrics metrics;
    private readonly TimeProvider time;
    private readonly ILogger logger;
    private readonly ITimer timer;

    // What the first version predicts, on which the application's code may rely.
    private readonly (string? Task, string? Target, IReadOnlyList<string> Labels) contract;
    private Version? current;
    private volatile string? problem;

    internal ServedModel(string name, string path, ServedModelOptions options, ModelMetrics metrics, TimeProvider time, ILogger logger)
    {
        (Name, file, threads, this.metrics, this.time, this.logger) = (name, new(path), options.Threads, metrics, time, logger);
        current = Load(file.Read(), previous: null);
        contract = (current.Predictor.Untyped.TaskName, current.Predictor.Table.Target, current.Predictor.Labels);
        logger.LogInformation("The model {Model} is loaded from {Path}, with the SHA-256 {Sha256}", name, path, current.Sha256);
        timer = time.CreateTimer(_ => Check(), null, options.CheckInterval, options.CheckInterval);
    }

    /// <summary>The model's name in logs, metrics and health reports.</summary>
    public string Name { get; }

    /// <summary>The SHA-256 of the file that is being served, as <c>sha256sum</c> prints it.</summary>
    public string Sha256 => Current.Sha256;

    /// <summary>When the version that is being served took over.</summary>
    public DateTimeOffset LoadedAt => Current.LoadedAt;

    /// <inheritdoc cref="EdgePredictor.Labels"/>
    public IReadOnlyList<string> Labels => Current.Predictor.Labels;

    private Version Current => Volatile.Read(ref current) ?? throw new ObjectDisposedException(Name);

    /// <inheritdoc cref="EdgePredictor{TRow}.Predict(TRow)"/>
    public Prediction Predict(TRow row) => Use(row, static (predictor, row) => predictor.Predict(row));

    /// <inheritdoc cref="EdgePredictor{TRow}.Predict{TResult}(TRow)"/>
    public TResult Predict<[DynamicallyAccessedMembers(RecordMember.ResultKinds)] TResult>(TRow row) =>
        Use(row, static (predictor, row) => predictor.Predict<TResult>(row));

    /// <inheritdoc cref="EdgePredictor{TRow}.PredictMany"/>
    /// <remarks>One version of the model predicts for all the records.</remarks>
    public IReadOnlyList<Prediction> PredictMany(IEnumerable<TRow> rows) =>
        Use(rows, static (predictor, rows) => predictor.PredictMany(rows));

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
        Interlocked.Exchange(ref current, null)?.Release();
    }

    internal HealthCheckResult CheckHealth()
    {
        Version version = Current;
        Dictionary<string, object> data = new() { ["path"] = file.Path, ["sha256"] = version.Sha256, ["loaded_at"] = version.LoadedAt };
        // Requests still succeed, and a restart would fail on the same file, so the state is never unhealthy.
        return problem is { } reason
            ? HealthCheckResult.Degraded($"an earlier version is being served: {reason}", data: data)
            : HealthCheckResult.Healthy(data: data);
    }

    private TResult Use<TArgument, TResult>(TArgument argument, Func<EdgePredictor<TRow>, TArgument, TResult> predict)
    {
        long start = metrics.IsTimed ? Stopwatch.GetTimestamp() : 0;
        Version version = Current;
        while (!version.TryRetain()) version = Current;
        Exception? failure = null;
        try
        {
            return predict(version.Predictor, argument);
        }
        catch (Exception error)
        {
            failure = error;
            throw;
        }
        finally
        {
            version.Release();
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
                Version next = Load(content, old);
                bool isDisposed = Interlocked.CompareExchange(ref current, next, old) != old;
                (isDisposed ? next : old).Release();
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

    private Version Load(ModelContent content, Version? previous)
    {
        EdgePredictor<TRow> predictor = EdgePredictor.For<TRow>(OnnxModel.FromBytes(content.Bytes, file.Path, threads));
        try
        {
            if (previous is not null) CheckContract(predictor, previous.Predictor);
            // A row of zeros shows that the graph runs, and spares the first request the runtime's lazy initialization.
            Prediction trial = predictor.Table.Predict(0, static (_, _, _) => { });
            return trial.Probabilities.Values.Append(trial.Value ?? 0).Any(float.IsNaN)
                ? throw new InvalidDataException($"{file.Path} predicts NaN: train and export the model again")
                : new Version(predictor, content.Sha256, time.GetUtcNow(), metrics);
        }
        catch
        {
            predictor.Dispose();
            throw;
        }
    }

    private void CheckContract(EdgePredictor<TRow> next, EdgePredictor<TRow> previous)
    {
        (string? task, string? target) = (next.Untyped.TaskName, next.Table.Target);
        string[] lost = [.. contract.Labels.Except(next.Labels)];
        string? difference = task != contract.Task ? $"has the task '{task}' instead of '{contract.Task}'"
            : NameLookup.Simplify(target ?? "") != NameLookup.Simplify(contract.Target ?? "")
                ? $"predicts '{target}' instead of '{contract.Target}'"
            : lost.Length > 0 ? $"lacks the classes {NameLookup.List(lost)}"
            : null;
        if (difference is not null) throw new InvalidDataException($"{file.Path} {difference}: if that is intended, restart the program");
        next.BindResultTypesOf(previous);
    }

    /// <summary>A loaded model, which is disposed once it is no longer current and its last prediction has ended.</summary>
    private sealed class Version
    {
        private readonly ModelMetrics metrics;
        private int users = 1;

        public Version(EdgePredictor<TRow> predictor, string sha256, DateTimeOffset loadedAt, ModelMetrics metrics)
        {
            (Predictor, Sha256, LoadedAt, this.metrics) = (predictor, sha256, loadedAt, metrics);
            metrics.Add(predictor.Table);
        }

        public EdgePredictor<TRow> Predictor { get; }

        public string Sha256 { get; }

        public DateTimeOffset LoadedAt { get; }

        /// <summary>Returns false if the model is disposed, in which case another version is already current.</summary>
        public bool TryRetain()
        {
            for (int seen; (seen = Volatile.Read(ref users)) > 0;)
            {
                if (Interlocked.CompareExchange(ref users, seen + 1, seen) == seen) return true;
            }

            return false;
        }

        public void Release()
        {
            if (Interlocked.Decrement(ref users) > 0) return;
            Predictor.Dispose();
            metrics.Retire(Predictor.Table);
        }
    }
}
