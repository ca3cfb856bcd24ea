using System.Diagnostics.Metrics;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Edge.Serving;

namespace Skein.Edge;

// How a model gets, replaces and frees its versions.
public sealed partial class ServedModel
{
    // For programs without a meter factory, which every host has.
    private static readonly Lazy<Meter> SharedMeter = new(static () => new(ModelMetrics.MeterName));

    private readonly object reloading = new();
    private readonly ModelFile? file;
    private readonly ServedModelOptions options;
    private readonly ModelMetrics metrics;
    private readonly TimeProvider time;
    private readonly ILogger logger;
    private readonly ITimer? timer;
    private readonly VersionLoader loader;
    private ModelVersion? current;
    private volatile string? problem;
    private volatile bool isDisposed;

    /// <summary>Creates an empty model, such as a tenant's, whose versions come from <c>LoadAsync</c>. The caller disposes it.</summary>
    /// <param name="name">The model's name in messages, logs and metrics.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <param name="services">Supplies the application's logging, meters and clock. Without it, nothing is logged.</param>
    /// <exception cref="ArgumentException">The name is empty, or an option is out of range.</exception>
    public ServedModel(string name, ServedModelOptions? options = null, IServiceProvider? services = null)
        : this(name, path: null, ModelVersion.Load, options, services) { }

    internal ServedModel(string name, string? path, VersionLoader loader, ServedModelOptions? options, IServiceProvider? services)
    {
        ArgumentException.ThrowIfNullOrEmpty(name);
        Name = name;
        this.loader = loader;
        this.options = options ?? new();
        this.options.Validate(hasFile: path is not null);
        time = services?.GetService<TimeProvider>() ?? TimeProvider.System;
        logger = services?.GetService<ILoggerFactory>()?.CreateLogger("Skein.Edge.ServedModel") ?? NullLogger.Instance;
        metrics = new(services?.GetService<IMeterFactory>()?.Create(ModelMetrics.MeterName) ?? SharedMeter.Value, name, time);
        if (path is null) return;

        file = new(Path.GetFullPath(Path.Combine(services?.GetService<IHostEnvironment>()?.ContentRootPath ?? "", path)));
        if (this.options.WaitForFile) Update(file, isForced: true);
        else Serve(ReadRequired(file));
        timer = time.CreateTimer(_ => Check(file), null, this.options.CheckInterval, this.options.CheckInterval);
    }

    private ModelVersion Current => Volatile.Read(ref current)
        ?? throw (isDisposed ? new ObjectDisposedException(Name) : new InvalidOperationException(DescribeEmptiness()));

    // What errors call a version.
    private string VersionName => file?.Path ?? $"the model '{Name}'";

    /// <summary>Loads and serves a version, as from a database or a blob. Running predictions finish on their version.</summary>
    /// <param name="content">
    /// The bytes of an exported file, up to 2 GiB. It is read from its position to its end, need not be seekable, and stays open.
    /// </param>
    /// <param name="cancellationToken">Stops the reading.</param>
    /// <exception cref="InvalidDataException">
    /// The version is damaged or too large, or does not fit the record type or the first version. The health check then gives the reason.
    /// </exception>
    /// <exception cref="InvalidOperationException">The model follows a file.</exception>
    /// <remarks>After any exception, the previous version is still served. Of concurrent calls, the one that ends last wins.</remarks>
    public async Task LoadAsync(Stream content, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(content);
        ObjectDisposedException.ThrowIf(isDisposed, this);
        if (file is not null)
        {
            throw new InvalidOperationException(
                $"the model '{Name}' follows {file.Path}: replace that file, or register the model with AddEmptySkeinModel");
        }

        try
        {
            ModelContent version =
                await ModelContent.ReadAsync(content, VersionName, OnnxModel.LargestFileBytes, cancellationToken).ConfigureAwait(false);
            lock (reloading) Serve(version);
        }
        catch (InvalidDataException error)
        {
            Refuse(error);
            throw;
        }
    }

    /// <summary>Reads the file now, without waiting for the next check.</summary>
    /// <returns>Whether the file's content is now being served. If not, the log and the health check give the reason.</returns>
    /// <exception cref="InvalidOperationException">The model has no file.</exception>
    public bool Reload()
    {
        if (file is null) throw new InvalidOperationException($"the model '{Name}' has no file to reload: call LoadAsync");
        lock (reloading)
        {
            Update(file, isForced: true);
            return problem is null;
        }
    }

    /// <summary>
    /// Returns the result of the model's health check: unhealthy until it has a version, degraded while its latest version is refused, and
    /// otherwise healthy.
    /// </summary>
    public HealthCheckResult CheckHealth()
    {
        ObjectDisposedException.ThrowIf(isDisposed, this);
        Dictionary<string, object> data = [];
        if (file is not null) data["path"] = file.Path;
        if (Volatile.Read(ref current) is not { } version) return HealthCheckResult.Unhealthy(DescribeEmptiness(), data: data);

        data["sha256"] = version.Sha256;
        data["loaded_at"] = version.LoadedAt;
        // Requests still succeed, and a restart would meet the same version, so a refusal is not unhealthy.
        return problem is { } reason
            ? HealthCheckResult.Degraded($"an earlier version is being served: {reason}", data: data)
            : HealthCheckResult.Healthy(data: data);
    }

    /// <summary>Stops following the file, and frees the model once the running predictions have ended.</summary>
    public void Dispose()
    {
        isDisposed = true;
        timer?.Dispose();
        Replace(null);
    }

    private static ModelContent ReadRequired(ModelFile file)
    {
        try
        {
            return file.Read();
        }
        catch (FileNotFoundException error)
        {
            throw new FileNotFoundException(DescribeMissing(file), file.Path, error);
        }
        catch (DirectoryNotFoundException error)
        {
            throw new DirectoryNotFoundException(DescribeMissing(file), error);
        }
    }

    private static string DescribeMissing(ModelFile file) =>
        $"{file.Path} does not exist: correct the path, or set ServedModelOptions.WaitForFile if the model is exported later";

    private string DescribeEmptiness() => $"the model '{Name}' has no version yet: {problem ?? "it waits for a call of LoadAsync"}";

    private void Check(ModelFile followed)
    {
        // A slow load or a file system that hangs must not pile up threads.
        if (!Monitor.TryEnter(reloading)) return;
        try
        {
            Update(followed, isForced: false);
        }
        finally
        {
            Monitor.Exit(reloading);
        }
    }

    private void Update(ModelFile followed, bool isForced)
    {
        if (isDisposed) return;
        try
        {
            if ((isForced ? followed.Read() : followed.ReadIfChanged()) is { } content) Serve(content);
        }
        catch (Exception error)
        {
            // On the timer's thread, any exception would end the process. A file that is read again is logged once.
            bool isReadAgain = error is IOException or UnauthorizedAccessException || !IsLoaded;
            bool isRepeated = isReadAgain && error.Message == problem;
            if (!isRepeated && (isForced || followed.IsSteady)) Refuse(error);
        }
    }

    private void Serve(ModelContent content)
    {
        ModelVersion? previous = Volatile.Read(ref current);
        if (content.Sha256 != previous?.Sha256)
        {
            Replace(Load(content, previous));
            if (isDisposed)
            {
                // Dispose does not wait for a load, and so may have missed this version.
                Replace(null);
                return;
            }

            LogLoad(content, isFirst: previous is null);
        }

        problem = null;
    }

    private void Replace(ModelVersion? next) => Interlocked.Exchange(ref current, next)?.Release(metrics);

    private void LogLoad(ModelContent content, bool isFirst)
    {
        string source = file?.Path ?? "a stream";
        if (isFirst)
        {
            logger.LogInformation("The model {Model} is loaded from {Path}, with the SHA-256 {Sha256}", Name, source, content.Sha256);
            return;
        }

        metrics.CountReload("loaded");
        logger.LogInformation("The model {Model} is reloaded from {Path}, with the SHA-256 {Sha256}", Name, source, content.Sha256);
    }

    private void Refuse(Exception error)
    {
        problem = error.Message;
        metrics.CountReload("refused");
        if (Volatile.Read(ref current)?.Sha256 is not { } served)
        {
            logger.LogWarning("The model {Model} has no version yet: {Problem}", Name, error.Message);
            return;
        }

        logger.LogWarning("The model {Model} keeps its version with the SHA-256 {Sha256}: {Problem}", Name, served, error.Message);
    }

    private ModelVersion Load(ModelContent content, ModelVersion? previous)
    {
        var loaded = OnnxModel.Load(content.Bytes, VersionName, options.Threads, options.ConfigureSession);
        ModelVersion version = loaded.HandTo(model => loader(model, previous));
        version.Sha256 = content.Sha256;
        version.LoadedAt = time.GetUtcNow();
        version.SendWarningsTo(warning => logger.LogWarning("The model {Model} warns: {Warning}", Name, warning));
        metrics.Add(version);
        return version;
    }
}
