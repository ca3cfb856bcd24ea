using Skein.Jobs.Results;
using Skein.Training.Elastic;

namespace Skein.Jobs.Workers;

/// <summary>A fit of <c>skein train</c>, whose model can then be scored and saved.</summary>
internal interface IWorkerFit : IFit
{
    /// <summary>Takes the figures of the finished fit, with the other ranks that have fitted.</summary>
    /// <returns>The run's result on rank 0; null on the other ranks.</returns>
    /// <exception cref="OperationCanceledException">Any of them was cancelled. This is their last chance to stop together.</exception>
    Task<RunResult?> MeasureAsync(CancellationToken cancellationToken);

    /// <summary>Scores and saves the model. Collective.</summary>
    /// <param name="folder">The model folder, on the one rank that writes it.</param>
    /// <param name="peers">The ranks that score; null on any other.</param>
    Task<SavedModel> SaveAsync(string? folder, ReadingGroup? peers);
}

/// <summary>A worker's model, strategy and records for one fit. Folds and the saved model are fitted by the same classes.</summary>
internal abstract class WorkerFit : IWorkerFit
{
    private readonly long bytesBefore;

    protected WorkerFit(Worker worker, JoinedStrategy job, string? run)
    {
        Worker = worker;
        Job = job;
        Recording = new RunRecording(worker, job, run);
        bool showsProgress = Recording.OwnedDirectory is not null || worker.Fold is { IsShown: true };
        double? tokensPerSample = LanguageUsage.CountTokensPerSample(Options.Network);
        Progress = showsProgress ? new(Options.Context.Host, run, Recording, job.Choice) { TokensPerSample = tokensPerSample } : null;
        Saving = worker.Fold?.Saving
            ?? (Options.Strategy.Traits.HasRunDirectory ? Options.Checkpoints.ToOptions(run ?? "", Options) : null);
        bytesBefore = job.BytesSent();
    }

    /// <summary>Shows a test the worker and the data with which each fit of the current asynchronous flow begins.</summary>
    public static AsyncLocal<Action<Worker>?> Observer { get; } = new();

    /// <summary>The report of the whole fit; null until it has finished.</summary>
    public abstract TrainingReport? Report { get; }

    public abstract long Steps { get; }

    public abstract bool HasState { get; }

    public bool ShardsState => Job.Strategy.ShardsParameters;

    public abstract TrainingCheckpoints? Checkpoints { get; }

    public abstract EmergencyCheckpoint? Emergency { get; }

    /// <inheritdoc cref="ILearner.StopCause"/>
    protected string? StopCause { get; set; }

    public Worker Worker { get; }

    public JoinedStrategy Job { get; }

    public RunRecording Recording { get; }

    public TrainProgress? Progress { get; }

    public CheckpointOptions? Saving { get; }

    /// <summary>The number of ranks that fit one model.</summary>
    public int? FitWorkers { get => field ?? Worker.FitWorkers; protected set; }

    protected PreparedJob Options => Worker.Options;

    protected TaskData Data => Options.Data;

    /// <summary>The bytes that this rank has sent in subgroups, which its strategy does not count.</summary>
    protected long TeamBytes { get; set; }

    /// <summary>Creates the fit that the worker's options describe. Collective.</summary>
    /// <exception cref="UsageException">An option does not suit the model.</exception>
    public static async Task<IWorkerFit> CreateAsync(Worker worker, CancellationToken cancellationToken)
    {
        if (worker.Team is { IsMember: false }) return new WaitingFit(worker);
        Observer.Value?.Invoke(worker);
        if (worker.Options.Network is null) return await LearnerFit.JoinAsync(worker, cancellationToken);
        return await NetworkFit.JoinAsync(worker, cancellationToken);
    }

    /// <summary>Returns the run directory, after rank 0 has checked that the job may write there. Collective.</summary>
    public static string? FindRunDirectory(Worker worker, bool isMain)
    {
        PreparedJob options = worker.Options;
        bool ownsRun = options.Strategy.Traits.HasRunDirectory && isMain;
        string? run = options.Strategy.Traits.HasRunDirectory ? CheckpointSettings.RunOf(options.RunDirectory) : null;
        if (ownsRun) run = Path.GetFullPath(run ?? RunWriter.CreateDefaultDirectory(options.Task.Name));
        // Launchers such as srun name no directory, so all ranks use rank 0's. A staging directory is each node's own.
        if (worker.Group is { } group && options.RunUrl is null) run = group.GatherObjects(run)[0];
        if (ownsRun) ModelFolder.CheckReplaceable(Path.Combine(run!, ModelFolder.Name));
        // Now, because the other ranks start writing while rank 0 takes the lock.
        if (ownsRun && !worker.IsSuccessor && !RunDirectoryLock.IsKeptByLauncher(run!)) RunDirectoryLock.CheckAvailable(run!);
        return run;
    }

    public abstract Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken);

    public abstract FitSnapshot? Capture(Exception? cause);

    public async Task<RunResult?> MeasureAsync(CancellationToken cancellationToken)
    {
        Options.Context.Phases.Enter(JobPhase.Score);
        long bytesSent = Job.BytesSent() - bytesBefore + TeamBytes;
        // A fit that its checkpoint had already completed never starts.
        Recording.Begin();
        string? directory = Recording.OwnedDirectory;
        Func<TrainSummary, TrainSummary> addFigures = await MeasureModelAsync(cancellationToken);
        string checksum = ParameterChecksum.Agree(Job.Strategy, Worker.Model);
        RankUsage[] usage = RankUsage.Gather(Job.Strategy, Report!, bytesSent);
        AdviseOnCommunication(usage);
        await ThrowIfCanceledAsync(cancellationToken);
        string? earlyStop = FitPlans.ExplainEarlyStop(Report!, Recording.Plan, StopCause ?? "validation no longer improved");
        return directory is null ? null : new(this, checksum, usage, summary => addFigures(summary) with { EarlyStop = earlyStop });
    }

    /// <summary>Returns how long a fold's kept model was trained, as in <see cref="FoldResult.Length"/>, and any test loss.</summary>
    public abstract Task<(double? Length, double? Loss)> MeasureFoldAsync(CancellationToken cancellationToken);

    public abstract Task<SavedModel> SaveAsync(string? folder, ReadingGroup? peers);

    /// <summary>Prints the fit's own tables, once all results are stored.</summary>
    public virtual void PrintDetails()
    {
    }

    /// <summary>Returns whether this job has saved checkpoints only because that is the default.</summary>
    public virtual bool HasUnaskedCheckpoints() => Saving!.IsAutomatic && new CheckpointFolder(Saving.Storage).AreAllAutomatic();

    public virtual async ValueTask DisposeAsync()
    {
        if (Progress is not null) await Progress.DisposeAsync();
        Recording.Dispose();
        await Job.DisposeAsync();
        Worker.Model.Dispose();
    }

    /// <summary>Creates the model, lets <paramref name="adapt"/> change it, and joins the other workers.</summary>
    protected static async Task<T> JoinAsync<T>(
        Worker worker, Action<nn.Module<Tensor, Tensor>>? adapt, Func<Worker, JoinedStrategy, string?, T> create,
        CancellationToken cancellationToken)
    {
        PreparedJob options = worker.Options;
        TrainStrategy strategy = worker is { Team: not null, FitWorkers: 1 } ? new SingleTraining() : options.Strategy;
        nn.Module<Tensor, Tensor> model = options.NetworkPlan?.Choice!.Recipe.CreateModel is { } initialize
            ? Workload.Seeded(options.Seed, () => initialize(options.Data.Options.DefersWeights))
            : options.Data.CreateModel(options.Model, options.Strategy.Embedding);
        JoinedStrategy? job = null;
        try
        {
            // The device gets a base only once that is rounded.
            if (strategy.Traits.ShardsModel || options.RoundedBaseType is not null) DeferredWeights.Move(model, worker.Device);
            else model.MoveTo(worker.Device);
            adapt?.Invoke(model);
            if (!strategy.Traits.ShardsModel) DeferredWeights.Load(model);
            worker = worker with { Model = model };
            job = await strategy.JoinAsync(worker, cancellationToken);
            if (worker.Fold is not null) return create(worker, job, null);

            if (worker.Group is null) await strategy.CompareOptionsAsync(worker, job.Strategy, cancellationToken);
            bool isMain = worker.RankIn(job) == 0;
            if (isMain && !worker.IsSuccessor && job.Notice is { } notice) Messages.Inform(notice);
            string? run = FindRunDirectory(worker, isMain);
            return create(worker, job, run);
        }
        catch
        {
            if (job is not null) await job.DisposeAsync();
            model.Dispose();
            throw;
        }
    }

    /// <summary>Takes the figures of this kind of fit with all workers, and returns the function that adds them to the summary.</summary>
    protected abstract Task<Func<TrainSummary, TrainSummary>> MeasureModelAsync(CancellationToken cancellationToken);

    /// <summary>Throws on all ranks if any was cancelled.</summary>
    protected abstract Task ThrowIfCanceledAsync(CancellationToken cancellationToken);

    // On one host, ranks wait for each other's share of the cores, which fewer machines would not help.
    private void AdviseOnCommunication(RankUsage[] usage)
    {
        bool fitsTogether = Options.Strategy.Traits.AllowsSmallerTeam && (FitWorkers ?? usage.Length) == usage.Length;
        if (fitsTogether && Worker.Group is { WorldSize: > 1 } group) CommunicationAdvice.NoteWaiting(Worker, group, usage);
    }
}
