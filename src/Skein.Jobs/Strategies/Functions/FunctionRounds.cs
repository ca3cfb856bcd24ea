using System.Diagnostics;
using Skein.Collectives.Primitives;
using Skein.Jobs.Status;
using Skein.Training.Loop;
using Skein.Training.Strategies.LocalUpdates;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>
/// The driver's side of a job on functions. Before the trainer needs a step, this has all workers train the round that contains it. After
/// every round the trainer saves a checkpoint, which names the workers' files, and older files are deleted.
/// </summary>
/// <remarks>
/// A function saves after 80% of its time limit, and another invocation continues the round. Step metrics have the loss of worker 0, and
/// each round's wall time spread over its steps.
/// </remarks>
internal sealed class FunctionRounds : ITrainerCallback, IAsyncDisposable
{
    // Checkpoints hold numbers as doubles, which are exact up to 2^53.
    private const long IdLimit = 1L << 48;

    private readonly Worker worker;
    private readonly FunctionSettings settings;
    private readonly FunctionClient client;
    private readonly Invoker invoker;
    private readonly CancellationToken cancellationToken;
    private readonly long ownId = Random.Shared.NextInt64(1, IdLimit);
    private Trainer trainer = null!;
    private Invocation template = null!;
    private RoundFiles files = null!;
    private RoundRunner runner = null!;
    private bool hasStoredInputs;
    private long jobId, writerId, savedStep;
    private int savedWorkers, checkpoints;
    private double processSeconds;

    public FunctionRounds(Worker worker, FunctionSettings settings, LocalSgdOptions options, CancellationToken cancellationToken)
    {
        (this.worker, this.settings, this.cancellationToken) = (worker, settings, cancellationToken);
        client = FunctionClient.Open(settings.Url);
        invoker = new Invoker(client, settings.TimeLimit);
        Strategy = new(worker.Group!, options, Workers, (rank, step) => files.Read(RoundFiles.Model(new(step, writerId), rank)));
    }

    public LocalSgdDriver Strategy { get; }

    private int Workers => worker.Options.WorldSize;

    public void Attach(Trainer attached)
    {
        trainer = attached;
        // First, so that a job that the function refuses has not yet taken over the run directory.
        trainer.Callbacks.Insert(0, this);
        ExtraState state = trainer.ExtraState;
        state.Register("functions.job", () => jobId, value => jobId = (long)value);
        state.Register("functions.writer", () => writerId, value => writerId = (long)value);
        state.Register("functions.workers", () => Workers, value => savedWorkers = (int)value);
        state.Register("functions.invocations", () => invoker.Invocations, value => invoker.Invocations = (long)value);
        state.Register("functions.retries", () => invoker.Retries, value => invoker.Retries = (long)value);
        state.Register("functions.seconds", () => invoker.Seconds, value => invoker.Seconds = value);
        state.Register("functions.process-seconds", () => processSeconds, value => processSeconds = value);
    }

    public void OnFitStart(FitContext fit)
    {
        savedStep = fit.Position.TotalSteps;
        // A job that was stopped in its first round has a checkpoint of step 0.
        bool isNew = savedStep == 0 && jobId == 0;
        if (!isNew && savedWorkers != Workers)
        {
            throw new UsageException(savedWorkers == 0
                ? "the checkpoint is from a job on processes, so it has no workers in --storage: resume it without --functions"
                : $"--workers is {Workers}, but the job began with {savedWorkers} functions: resume it with --workers {savedWorkers}");
        }

        if (isNew) jobId = ownId;
        files = new RoundFiles(settings.Storage, jobId);
        runner = new RoundRunner(invoker, files, trainer.Core.Control, worker.Options.Checkpoints.Grace);
        template = new Invocation
        {
            Job = worker.Options.ToRecord(worker.Options.RunDirectory!).ToJson(),
            Data = LocalSgdDriver.Identify(worker.Data),
            DataVersion = worker.Options.Data.Options.DataVersion,
            BaseChecksum = worker.Options.BaseChecksum,
            Storage = settings.Storage.Name,
            S3Endpoint = worker.Options.Spec.S3Endpoint,
            JobId = jobId,
            Seconds = settings.TimeLimit.TotalSeconds,
        };
        if (isNew) TentativeStatus.Run(worker.Options.Context.Status.File, () => RunFirstRound(fit));
    }

    public void OnStepStart(FitContext fit)
    {
        if (Strategy.IsBetweenRounds && !TryRunRound(fit)) throw new RoundCanceledException(savedStep);
    }

    // Checkpoints are synchronous. The previous one stays usable in case this one is damaged.
    public void OnCheckpoint(FitContext fit, long totalSteps)
    {
        if (trainer.CheckpointsWritten == checkpoints) return;
        // The files of a stopped first round are ahead of its checkpoint.
        if (totalSteps > savedStep) files.KeepOnly(savedStep, totalSteps);
        (savedStep, checkpoints) = (totalSteps, trainer.CheckpointsWritten);
    }

    public TrainSummary AddTo(TrainSummary summary) => summary with
    {
        Workers = Workers,
        WorldSize = Workers,
        Transport = null,
        Algorithm = null,
        Invocations = invoker.Invocations,
        Retries = invoker.Retries,
        FunctionSeconds = invoker.Seconds,
        FunctionCost = invoker.Seconds * worker.Options.Spec.FunctionPrice,
        ProcessSeconds = processSeconds,
        ProcessCost = processSeconds * (worker.Options.Spec.ProcessPrice ?? worker.Options.Spec.FunctionPrice),
    };

    public ValueTask DisposeAsync()
    {
        client.Dispose();
        return default;
    }

    /// <summary>Leaves nothing in the storage if the round fails, because no checkpoint will refer to it.</summary>
    private void RunFirstRound(FitContext fit)
    {
        string? created = settings.Storage is FolderStorage { Name: var folder } && !Directory.Exists(folder) ? folder : null;
        try
        {
            // The trainer then saves the checkpoint that leads a resumed job to the round.
            if (!TryRunRound(fit)) ((FitState)fit).End = FitEnd.Cancellation;
        }
        catch
        {
            try
            {
                files.DeleteAll();
                if (created is not null) Directory.Delete(created);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                // The round's failure is the one to report.
            }

            throw;
        }
    }

    /// <summary>Stores what a new instance of the function needs besides the data: the list of its files, and the base model.</summary>
    private void StoreInputs()
    {
        byte[]? listing = DataListing.Serialize();
        if (listing is not null) files.WriteListing(listing);
        BaseModelFiles? baseFiles = BaseModelFiles.Upload(worker.Options, files, cancellationToken);
        template = template with { HasListing = listing is not null, BaseFiles = baseFiles };
        hasStoredInputs = true;
    }

    /// <summary>Returns false if the round was stopped, and its progress is stored.</summary>
    private bool TryRunRound(FitContext fit)
    {
        if (!hasStoredInputs) StoreInputs();
        long start = Stopwatch.GetTimestamp(), step = fit.Position.TotalSteps;
        bool isSynchronized = Strategy.Synchronized.Any();
        if (isSynchronized) files.Write(RoundFiles.Synchronized(new(step, ownId)), Strategy.Synchronized);
        Invocation request = template with
        {
            From = new(step, writerId),
            Until = new(step + StepsOfRound(fit), ownId),
            IsSynchronized = isSynchronized,
        };
        if (runner.RunAsync(request, Workers, cancellationToken).Block() is not { } round) return false;

        writerId = round.Request.Until.Driver;
        // Processes would all be held until the slowest had finished.
        processSeconds += Workers * round.Workers.Max(static share => share.TrainingSeconds);
        Strategy.BeginRound(round.ListOutcomes(), Stopwatch.GetElapsedTime(start));
        trainer.RequestCheckpoint();
        return true;
    }

    /// <summary>A round ends at the next synchronization, or earlier if the trainer needs the model.</summary>
    private long StepsOfRound(FitContext fit)
    {
        long steps = Math.Min(Math.Min(Strategy.StepsToSynchronization, Invocation.MaxSteps), fit.PlannedSteps!.Value - fit.Steps);
        if (trainer.Validation is { EverySteps: null })
        {
            steps = Math.Min(steps, ((worker.Data.Count + (long)trainer.BatchSize - 1) / trainer.BatchSize) - fit.Position.Step);
        }

        foreach (long every in new[] { trainer.Validation?.EverySteps, trainer.Checkpoints!.EverySteps }.OfType<long>())
        {
            steps = Math.Min(steps, every - (fit.Position.TotalSteps % every));
        }

        return steps;
    }
}
