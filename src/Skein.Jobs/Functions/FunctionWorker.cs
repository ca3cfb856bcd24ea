using System.Diagnostics;
using Skein.Data.Storage.Lake;
using Skein.Jobs.Strategies.Functions;
using Skein.Jobs.Workers;
using Skein.Training.LibTorch;
using Skein.Training.Strategies.LocalUpdates;

namespace Skein.Jobs.Functions;

/// <summary>
/// Runs invocations, one at a time because LibTorch's random generator is global. It keeps the last job's data and base model for the next
/// invocation, but no result depends on that. Thread-safe.
/// </summary>
internal sealed class FunctionWorker : IDisposable
{
    // The rest of the time limit is for saving and answering.
    private const double TrainingShare = 0.8;

    private readonly SemaphoreSlim turn = new(1);
    private LoadedJob? last;
    private TemporaryDirectory? baseCopy;
    private volatile bool isStopping;

    /// <summary>Answers an authenticated request. A failure is an answer too.</summary>
    /// <param name="body">The request, as JSON.</param>
    /// <param name="platformLimit">The time that the platform has left for it, if the platform says.</param>
    /// <param name="cancellationToken">Abandons the invocation without writing anything.</param>
    public async Task<InvocationResult> RunAsync(byte[] body, TimeSpan? platformLimit, CancellationToken cancellationToken)
    {
        await turn.WaitAsync(cancellationToken);
        var clock = Stopwatch.StartNew();
        try
        {
            var request = Invocation.Parse(body);
            double seconds = Math.Min(request.Seconds, platformLimit?.TotalSeconds ?? request.Seconds);
            var limit = TimeSpan.FromSeconds(TrainingShare * seconds);
            InvocationResult result = await TrainAsync(request, () => limit - clock.Elapsed, cancellationToken);
            Messages.Inform(
                $"worker {request.Worker}: steps {request.From.Step + 1} to {request.From.Step + result.Steps} "
                + $"in {clock.Elapsed.TotalSeconds:0.00} s");
            return result with { Seconds = clock.Elapsed.TotalSeconds };
        }
        catch (Exception error) when (error is not OperationCanceledException || !cancellationToken.IsCancellationRequested)
        {
            Messages.Report(Messages.Describe(error));
            return new() { Status = StatusOf(error), Error = Messages.Describe(error), Seconds = clock.Elapsed.TotalSeconds };
        }
        finally
        {
            turn.Release();
        }
    }

    /// <summary>Makes every invocation save and answer after its next step, because this instance is about to end.</summary>
    public void Stop() => isStopping = true;

    public void Dispose()
    {
        Unload();
        turn.Dispose();
    }

    // The driver retries only what another attempt might fix.
    private static int StatusOf(Exception error) => error is UsageException or InvalidDataException or ArgumentException
        or FileNotFoundException or DirectoryNotFoundException or UnauthorizedAccessException or NotSupportedException ? 400 : 500;

    private async Task<InvocationResult> TrainAsync(Invocation request, Func<TimeSpan> timeLeft, CancellationToken cancellationToken)
    {
        LoadedJob job = await LoadAsync(request, cancellationToken);
        if (request.Worker >= job.Options.WorldSize)
        {
            throw new InvalidDataException($"the request is for worker {request.Worker}, but the job has {job.Options.WorldSize}");
        }

        var files = new RoundFiles(job.Storage, request.JobId);
        using var stop = new StopRequest();
        _ = stop.WatchAsync(files, request.Until);
        using var invocation = new InvocationTraining(request, files, () => isStopping || stop.HasArrived ? TimeSpan.MinValue : timeLeft());
        await using NetworkFit training =
            await NetworkFit.JoinAsync(new(job.Options with { Strategy = invocation }, new(), null, CPU), cancellationToken);
        TrainingReport report = await training.Trainer.FitAsync(training.Worker.Data, job.Options.Plan.EpochLimit, cancellationToken);
        invocation.Save(training.Trainer);
        return new() { Status = 200, Outcomes = invocation.Outcomes, TrainingSeconds = report.WallTime.TotalSeconds };
    }

    private async Task<LoadedJob> LoadAsync(Invocation request, CancellationToken cancellationToken)
    {
        var key = (request.JobId, request.Job, request.Data, request.Storage, request.S3Endpoint);
        if (last is not null && last.Key == key)
        {
            CheckBaseModel(request, last.Options.Spec);
            return last;
        }

        Unload();

        // No specification can name an assembly. Its run directory and listeners are dropped, and the driver checks the losses.
        JobSpec spec = JobFile.Parse(request.Job, "the request's job").ToRepeatable() with { EvaluateEvery = null, AllowNonFinite = true };
        FunctionSettings.CheckSupported(spec);
        if (spec.Strategy != LocalSgdTraining.Kind.Name) throw new UsageException("a function runs only --strategy local-sgd");
        CheckpointStorage storage = CheckpointLocation.Open(request.Storage, request.S3Endpoint);
        var files = new RoundFiles(storage, request.JobId);
        byte[]? listing = request.HasListing ? files.ReadListing() : null;
        if (request.BaseFiles is { } stored && !stored.IsOnThisMachine())
        {
            baseCopy = new TemporaryDirectory("skein-base-");
            spec = stored.Download(spec, files, baseCopy.FullPath);
        }

        LakeTables.BeginJob();
        PinnedFiles.BeginJob();
        PreparedJob options = Inspect(spec, listing, request.DataVersion);
        CheckBaseModel(request, spec);
        CheckAdapterBase(spec, options);
        NativeLibTorch.Load();
        options = await WorkerData.LoadAsync(options, cancellationToken);
        TaskData data = options.Data;
        string found = LocalSgdDriver.Identify(data.Splits!.Train);
        if (found != request.Data)
        {
            data.Dispose();
            throw new InvalidDataException(
                $"the function read {found}, but the driver {request.Data}: give both the same data and the same version of Skein");
        }

        return last = new LoadedJob(key, options, data, storage);
    }

    private void Unload()
    {
        last?.Data.Dispose();
        last = null;
        baseCopy?.Dispose();
        baseCopy = null;
    }

    // Every invocation reads the weights again.
    private static void CheckBaseModel(Invocation request, JobSpec spec)
    {
        if (request.BaseChecksum is null) return;
        string? found = BaseModel.ComputeChecksum(spec);
        if (found == request.BaseChecksum) return;
        throw new InvalidDataException(
            $"the function's base model {BaseModel.FindPath(spec)} has the checksum {found}, but the driver's has {request.BaseChecksum}: "
            + "give both the same weights");
    }

    // Without the base of a continued adapter, a job starts from the merged weights, to which the driver's adapter does not belong.
    private static void CheckAdapterBase(JobSpec sent, PreparedJob resolved)
    {
        if (sent.InitFrom is null || !Path.IsPathRooted(sent.Model) || sent.Model == resolved.Spec.Model) return;
        throw new InvalidDataException(
            $"--init-from continues an adapter of {sent.Model}, which the function lacks: put it at that path, or pass the run as --model");
    }

    private static PreparedJob Inspect(JobSpec spec, byte[]? listing, long? version)
    {
        try
        {
            return JobResolver.PrepareData(JobResolver.Validate(spec, spec.Workers ?? 1) with { DriverData = (listing, version) });
        }
        catch (UsageException error) when (DataChoice.NamesData(spec) && !DataChoice.IsRemote(spec))
        {
            throw new UsageException($"{error.Message}; functions read the data themselves, so put it on s3:// or on a shared file system");
        }
    }

    private sealed record LoadedJob(
        (long, string, string, string, string?) Key, PreparedJob Options, TaskData Data, CheckpointStorage Storage);
}
