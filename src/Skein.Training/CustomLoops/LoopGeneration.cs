using Skein.Collectives.Primitives;
using Skein.Core;
using Skein.Training.Checkpointing;
using Skein.Training.Elastic;
using Skein.Training.Loop;
using Skein.Training.Strategies;
using Skein.Training.Strategies.DataParallelism;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// The training state of a <see cref="DistributedLoop"/> during one <em>generation</em>, a period with a fixed set of ranks. A job that is
/// not elastic has only one generation. The class attaches the models to their strategies, restores and saves checkpoints, and gives the
/// job's <see cref="Supervisor"/> the state that survives a failure.
/// </summary>
/// <remarks>
/// The supervisor runs in a background task, and waits in <see cref="RunAsync"/> while the program's thread takes these steps:
/// <list type="number">
/// <item><see cref="Attach"/> restores the saved state, if there is one.</item>
/// <item>A restored program <em>fast-forwards</em>: it runs from its top, and skips its loops up to the saved position.</item>
/// <item><see cref="Start"/> begins the training. Between iterations, <see cref="LoopBoundaries"/> then saves and handles requests.</item>
/// <item><see cref="End"/> returns control to the supervisor, which may <see cref="Capture"/> the state for the next generation.</item>
/// </list>
/// A program can resume only between two iterations. The latest such boundary is the <em>resume point</em>, which records the loop position
/// and the learning-rate schedules. Until the next update, the resume point and the live weights together are a state that can be saved.
/// The first model lives in a <see cref="TrainerState"/>, so checkpoints have the same names and formats as a trainer's.
/// </remarks>
/// <param name="job">This rank's connection to the job.</param>
/// <param name="group">The process group of the generation's ranks.</param>
/// <param name="createStrategy">Creates a model's strategy.</param>
/// <param name="started">Completed with this generation once the supervisor has started it.</param>
internal sealed class LoopGeneration(
    LoopJob job, ProcessGroup group, Func<ProcessGroup, Strategy> createStrategy, TaskCompletionSource<LoopGeneration> started) : IFit
{
    // The names of the resume point's tensors in a saved state.
    private const string PositionKind = StateKinds.Loop;
    private const string SchedulesKind = $"{StateKinds.Loop}.schedules";
    private const string DataKind = $"{StateKinds.Loop}.data";

    private readonly TaskCompletionSource<bool> ended = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly PendingGradients gradients = new(job);
    private Supervision supervision = null!;
    private CancellationToken cancellationToken;
    private TrainerState? trainerState;
    private ResumePoint? resumePoint;

    // The step count when a checkpoint was last considered.
    private long savedSteps;

    // Whether the job ends with this generation.
    private bool isLast = true;

    public ProcessGroup Group => group;

    /// <summary>The same ranks, for negotiations. On a network it is another group, which works beside a step's collectives.</summary>
    public ProcessGroup ControlGroup { get => field ?? group; private set; }

    /// <summary>The first model's strategy.</summary>
    public Strategy Strategy { get; } = CheckSupported(createStrategy(group), group);

    /// <summary>The position, clock and requests that the callbacks see; null until the models are attached.</summary>
    public FitState? State { get; private set; }

    /// <summary>Records the steps; null until the program has fast-forwarded to the restored position.</summary>
    public LoopRecords? Records { get; private set; }

    /// <summary>The in-memory snapshots to roll back to after a failure; null unless the job is elastic.</summary>
    public RollbackSnapshots? Snapshots { get; private set; }

    /// <summary>The loop position of the state that has survived from the previous generation; empty if there is no such state.</summary>
    public long[] SurvivingPosition => supervision.State?.Numbers(PositionKind) ?? [];

    /// <summary>Whether the state may ever be restored, and so needs resume points: the job is elastic, or saves checkpoints.</summary>
    public bool IsRestorable => job.IsElastic || job.Checkpoints is not null;

    /// <summary>Whether every rank has started from the top of the program, and has restored a checkpoint.</summary>
    public bool IsResumedByAll { get; private set; }

    /// <summary>Whether the latest step is known to be in a checkpoint, after <see cref="SaveFinishedTraining"/>.</summary>
    public bool IsSaved => trainerState!.Checkpoints.SavedStep == Steps;

    /// <summary>Whether no update has changed the weights since the resume point.</summary>
    public bool WeightsMatchResumePoint { get; set; }

    /// <summary>Whether no program code has run since the resume point, so that the buffers and the extra state also match it.</summary>
    public bool IsAtResumePoint { get; set; }

    /// <summary>Whether the step count has passed another multiple of the checkpoint interval since the last save.</summary>
    public bool IsSaveDue => job.Checkpoints?.EverySteps is { } every && Steps / every > savedSteps / every;

    public long Steps => trainerState?.Position.TotalSteps ?? 0;

    public bool HasState => trainerState is { HasState: true } && resumePoint is not null;

    public bool ShardsState => Strategy.ShardsParameters;

    public TrainingCheckpoints? Checkpoints { get; private set; }

    public EmergencyCheckpoint? Emergency => trainerState?.Checkpoints.Emergency;

    /// <summary>
    /// Called by the supervisor. Hands this generation to the program's thread, and completes when that thread calls <see cref="End"/>.
    /// </summary>
    public Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        this.supervision = supervision;
        this.cancellationToken = cancellationToken;
        started.SetResult(this);
        return ended.Task;
    }

    /// <summary>
    /// Attaches the models, restores the surviving state or a checkpoint, and begins to fast-forward to its position. Collective.
    /// </summary>
    public void Attach()
    {
        // The program may be inside a dispose scope, which must not free the strategies' tensors.
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        using var detaching = new OnDispose(() => scope.Detach(scope.DisposablesView));
        // A survivor must pass through the program like a new rank, which has taken no local steps.
        job.LocalSteps.HaveDiverged = false;
        string? difference = LaunchedStrategy.FindDifference(group);
        if (difference is not null) throw StopExit.Refuse(difference);
        job.Precision.BeginGeneration();
        job.Kernels.Attach();
        job.Gpu.Attach();
        LoopBackend.Choose(job);
        trainerState = CreateTrainerState();
        job.Models.Attach(trainerState, () => createStrategy(Group), job.HandleFailure);
        // A sharded model's passes have collectives, whose order depends on whether all ranks run them.
        bool negotiatesInBackground = !Strategy.ShardsParameters && BucketLanes.CanOpen(group);
        if (negotiatesInBackground) ControlGroup = group.OpenControlLaneAsync().Block();
        Checkpoints = trainerState.Checkpoints.Open();
        trainerState.PrepareOptimizer();
        job.Models.WatchOptimizers();
        job.Updates.BeginGeneration();
        job.Backward.Attach();
        bool areAllNew = !job.IsElastic || ValueCollectives.AllTrue(group, !job.HasRegrouped);
        if (!areAllNew) WarnIfMainWasWriting();
        IsResumedByAll = areAllNew && trainerState.Resumed is not null;
        if (trainerState.Resumed is { } saved) RestoreLoop(saved);
        else StartWithoutState(areAllNew);
        if (trainerState.Resumed is not null) job.RestoreSavedFiles();
        else if (group.Rank == 0) job.SavedFiles?.StartOver();
        job.Data.BeginGeneration();
        if (job.Position.IsTargetAfterFirstLoop) job.WholeModels.TryGather();

        // The callbacks for checkpoints and membership changes are those of a trainer, and so need a trainer's view of a fit.
        var tally = new FitTally(Strategy, isSum: false);
        State = new FitState(trainerState, epochs: 1, default, tally, new StepClock(Strategy), cancellationToken)
        {
            MayResize = job.IsElastic,
            Seed = job.Position.Seed,
            ListCpuKernels = job.Kernels.ListUsed,
            Callbacks = trainerState.Membership is { } membership ? [membership, trainerState.Checkpoints] : [trainerState.Checkpoints],
        };
        savedSteps = Steps;
        if (trainerState.Resumed is null) Start();
    }

    /// <summary>
    /// Restores the state a second time, which undoes anything that the program has changed while it fast-forwarded. Collective.
    /// </summary>
    public void RestoreAgain()
    {
        trainerState!.RestoreAgain();
        RestoreLoop(trainerState.Resumed!);
    }

    /// <summary>Starts the callbacks and the records, once the program is at the position from which it trains. Collective.</summary>
    public void Start()
    {
        trainerState!.StartFit(State!);
        gradients.Assign();
        Records = new LoopRecords(State!, job.Position, job.Metrics);
        job.LocalSteps.HaveDiverged = job.LocalSteps.AreActive && Steps > 0;
        if (job.IsElastic) Snapshots = new RollbackSnapshots(trainerState, supervision.Mirror);
    }

    /// <summary>Makes the current iteration boundary the resume point.</summary>
    /// <param name="hasGradients">Whether any rank holds accumulated gradients. The call is then collective.</param>
    public void UpdateResumePoint(bool hasGradients = false)
    {
        if (hasGradients) gradients.Capture();
        else gradients.Clear();
        resumePoint = new ResumePoint(job.Position.ToNumbers(), job.Models.SaveSchedules(), job.Data.ToNumbers());
        WeightsMatchResumePoint = true;
        IsAtResumePoint = true;
    }

    /// <summary>
    /// Saves a checkpoint of the resume point if that is due, and then stops or pauses if any rank has requested it. Collective.
    /// </summary>
    /// <param name="hasRequests">Whether any rank has a request to save, stop or resize.</param>
    public void SaveAndHandleRequests(bool hasRequests)
    {
        if (hasRequests) State!.SynchronizeRequests();
        State!.IsSaveDue |= IsSaveDue;
        if (Steps > 0) trainerState!.Checkpoints.OnStepBoundary(State);
        savedSteps = Steps;
        if (State.End == FitEnd.Cancellation) SaveAndCancel();
        if (!State.IsResizing) return;
        Checkpoints?.Wait();
        job.Pause();
    }

    /// <summary>Saves the resume point at the end of an outermost loop, and waits for the storage. Collective.</summary>
    public void SaveFinishedTraining()
    {
        // A check resumes from the one checkpoint that it has asked for.
        if (job.Probe is not null) SaveFinal();
        else if (Steps > 0) trainerState!.Checkpoints.SaveFinishedLoop(State!);
    }

    /// <summary>Ends the generation, and returns control to the supervisor.</summary>
    /// <param name="error">The error that ends the generation; null after a pause, or at the normal end.</param>
    /// <param name="isLast">Whether the job ends too.</param>
    public void End(Exception? error, bool isLast)
    {
        this.isLast = isLast;
        if (error is not null || !isLast) Records?.Interrupt(error);
        // The job must end, but the supervisor would react to a PeerLostException by starting another generation.
        if (error is PeerLostException && isLast && job.IsElastic) error = new InvalidOperationException(error.Message, error);
        if (error is null) ended.TrySetResult(isLast);
        else ended.TrySetException(error);
    }

    /// <summary>
    /// Returns the state that survives this generation, or null. It prefers the live state if the program is exactly at the resume point,
    /// then the latest snapshot, and then the live weights if they still match the resume point.
    /// </summary>
    public FitSnapshot? Capture(Exception? cause)
    {
        bool hasValidWeights = WeightsMatchResumePoint && !job.Updates.HasStepped && job.Models.AreConsistent;
        bool isLiveStateExact = hasValidWeights && IsAtResumePoint;
        if (!isLiveStateExact && Snapshots?.Latest is { } snapshot) return snapshot;
        return hasValidWeights ? new(trainerState!.Position, trainerState.HasReplica, trainerState.Snapshot) : null;
    }

    public ValueTask DisposeAsync()
    {
        Checkpoints?.Dispose();
        if (trainerState is not null) supervision.Log?.Saved = trainerState.Checkpoints.Total;
        Snapshots?.Dispose();
        gradients.Dispose();
        if (trainerState is null) Strategy.Dispose();
        else job.Models.Release(isLast);
        return default;
    }

    /// <summary>Returns the strategy if its ranks synchronize at the same steps. Otherwise disposes it and throws.</summary>
    private static Strategy CheckSupported(Strategy strategy, ProcessGroup group)
    {
        bool isSingleProcess = strategy is SingleProcess && group.WorldSize == 1;
        bool stepsInLockstep = strategy is GroupStrategy and { Traits.StepsInLockstep: true };
        if (isSingleProcess || stepsInLockstep || strategy is LocalSgd or AutoStrategy) return strategy;
        strategy.Dispose();
        throw new NotSupportedException(
            $"{strategy.GetType().Name} cannot serve a {nameof(DistributedLoop)}, whose ranks run the whole model and synchronize "
            + $"together: use {nameof(DataParallel)}, {nameof(ShardedDataParallel)}, {nameof(LocalSgd)} or {nameof(AutoStrategy)}, or a "
            + $"{nameof(Trainer)}");
    }

    private TrainerState CreateTrainerState()
    {
        var state = new TrainerState(job.Models.First, job.Models.BindFirstOptimizer())
        {
            Strategy = Strategy,
            Control = supervision.Control,
            Extra = job.Extra,
            Scaler = job.Precision.Scale?.Scaler,
            DivergenceRemedy = LoopRecords.DivergenceRemedy,
            ListAddedState = ListAddedState,
        };
        state.Checkpoints.Options = job.Checkpoints;
        if (supervision.Log is not { } log) return state;

        // The job is elastic. If no rank's state has survived, its latest checkpoint is the next best state.
        if (job.IsLateJoiner && job.Checkpoints is { Resumes: false } options) state.Checkpoints.Options = options with { Resume = true };
        state.Membership = new ElasticCallback(state, log, supervision.Mirror, supervision.IdleState);
        state.Checkpoints.EarlierTotal = log.Saved;
        state.Resume(supervision.State);
        return state;
    }

    /// <summary>
    /// Lists the loop's state beyond that of a trainer: the tensors to save or, given a saved state, the tensors that receive it. The
    /// resume point is listed only for saving. It varies in length, so <see cref="RestoreLoop"/> reads it instead.
    /// </summary>
    private IEnumerable<StateTensor> ListAddedState(TrainingState? saved)
    {
        IEnumerable<StateTensor> learned = [.. job.Models.ListAddedState(saved), .. gradients.ListState(saved)];
        if (saved is not null || resumePoint is null) return learned;
        long[] schedules = Array.ConvertAll(resumePoint.Schedules, BitConverter.DoubleToInt64Bits);
        List<StateTensor> parts =
            [.. learned, StateTensor.OfNumbers(PositionKind, resumePoint.Position), StateTensor.OfNumbers(SchedulesKind, schedules)];
        if (resumePoint.Data.Length > 0) parts.Add(StateTensor.OfNumbers(DataKind, resumePoint.Data));
        return parts;
    }

    /// <summary>Restores the learning-rate schedules, and makes the saved position the target of the fast-forward.</summary>
    private void RestoreLoop(TrainingState saved)
    {
        long[] position = saved.Numbers(PositionKind);
        if (position.Length == 0)
        {
            throw new InvalidDataException(
                $"the checkpoint in {job.Checkpoints!.Storage.Name} was not saved by a {nameof(DistributedLoop)}, so it does not say where "
                + "the loops were: resume it with the program that saved it, or choose another directory");
        }

        double[] schedules = Array.ConvertAll(saved.Numbers(SchedulesKind), BitConverter.Int64BitsToDouble);
        job.Models.Restore(schedules, job.Warn, job.RefuseResume);
        job.Position.SetTarget(position);
        resumePoint = new ResumePoint(position, schedules, saved.Numbers(DataKind));
        job.Data.Restore(resumePoint.Data);
        WeightsMatchResumePoint = true;
    }

    /// <summary>Starts from step 0, with rank 0's seed on all ranks. Collective.</summary>
    /// <param name="areAllNew">Whether no rank has been part of an earlier generation.</param>
    private void StartWithoutState(bool areAllNew)
    {
        job.Models.CheckWeightsPresent();
        // If the program has already trained, its generator has been reseeded, so only the recorded seed is the original.
        long localSeed = job.Position.LogicalTime > 0 ? job.Position.Seed : random.initial_seed();
        job.Position.Seed = Strategy.Others.BroadcastFromFirst(localSeed);
        job.Position.SetTarget([]);
        // A rank that has survived without a state shows that nothing was trained yet.
        if (job.IsElastic && job.IsLateJoiner && areAllNew) job.Warn(GenerationLog.LostState);
    }

    /// <summary>The survivors cannot repeat the main rank's code between two loops, which they have passed already. Collective.</summary>
    private void WarnIfMainWasWriting()
    {
        bool[] isTrueOnAnyRank = ValueCollectives.AnyTrue(group, [job.WasMain, job.MayMainBeWriting]);
        job.MayMainBeWriting = false;
        if (isTrueOnAnyRank is not [false, true]) return;
        job.Warn($"the main rank was lost after the loop that ended with step {Steps}, so a file that it was to write under if "
            + "(loop.IsMain) may be missing or incomplete: call loop.Save(path) on every rank, which another rank then completes");
    }

    private void SaveFinal()
    {
        if (Steps > 0) trainerState!.Checkpoints.SaveFinal(State!);
    }

    private void SaveAndCancel()
    {
        SaveFinal();
        TrainingReport report = Records!.End(FitEnd.Cancellation);
        Records = null;
        job.Fail(new TrainingCanceledException(
            $"training was cancelled after step {Steps}", report, trainerState!.Checkpoints.SavedStep, cancellationToken));
    }

    private sealed record ResumePoint(long[] Position, double[] Schedules, long[] Data);
}
