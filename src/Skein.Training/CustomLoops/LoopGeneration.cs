using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Elastic;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// One generation of a <see cref="DistributedLoop"/>: the strategies, the checkpoints, and the state that survives a failure. The first
/// model is that of a <see cref="TrainerState"/>, so the state has the names and formats of a trainer's.
/// </summary>
/// <remarks>
/// A program can continue only between two iterations. The last such place is the <em>mark</em>, which holds the position and the
/// schedules. Until the next update, the mark and the live weights together are a state that can be saved.
/// </remarks>
internal sealed class LoopGeneration : IFit
{
    private const string PositionKind = StateKinds.Loop;
    private const string SchedulesKind = $"{StateKinds.Loop}.schedules";

    private readonly LoopJob job;
    private readonly Func<ProcessGroup, Strategy> createStrategy;
    private readonly TaskCompletionSource<LoopGeneration> started;
    private readonly TaskCompletionSource<bool> ended = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private Supervision supervision = null!;
    private CancellationToken cancellationToken;
    private TrainerState? trainerState;
    private TrainingCheckpoints? storage;
    private ResumePoint? resumePoint;
    private long savedSteps;
    private bool isLast = true;

    /// <param name="job">The job.</param>
    /// <param name="group">The generation's ranks.</param>
    /// <param name="createStrategy">Creates a model's strategy.</param>
    /// <param name="started">Receives this fit once the supervisor waits for it.</param>
    /// <exception cref="NotSupportedException">The strategy cannot serve a custom loop.</exception>
    public LoopGeneration(LoopJob job, ProcessGroup group, Func<ProcessGroup, Strategy> createStrategy, TaskCompletionSource<LoopGeneration> started)
    {
        this.job = job;
        this.createStrategy = createStrategy;
        this.started = started;
        Group = group;
        Strategy = createStrategy(group);
        bool isSingleProcess = Strategy is SingleProcess && group.WorldSize == 1;
        if (isSingleProcess || Strategy is GroupStrategy and { Traits.StepsInLockstep: true }) return;
        Strategy.Dispose();
        throw new NotSupportedException(
            $"{Strategy.GetType().Name} cannot serve a {nameof(DistributedLoop)}, whose ranks run the model themselves and have the same "
            + $"weights after every step: use {nameof(DataParallel)} or {nameof(ShardedDataParallel)}, or a {nameof(Trainer)}");
    }

    public ProcessGroup Group { get; }

    /// <summary>The first model's strategy.</summary>
    public Strategy Strategy { get; }

    /// <summary>The fit that the callbacks see; null until the models are attached.</summary>
    public FitState? State { get; private set; }

    /// <summary>Records the steps; null until the program is where the state was saved.</summary>
    public LoopRecords? Records { get; private set; }

    /// <summary>Keeps earlier states to return to; null unless the job is elastic.</summary>
    public RollbackSnapshots? Snapshots { get; private set; }

    /// <summary>The position in the state that the ranks have brought to this generation; none if there is no such state.</summary>
    public long[] SurvivingPosition => supervision.State?.Numbers(PositionKind) ?? [];

    /// <summary>Whether the job has any use for a mark.</summary>
    public bool IsRestorable => job.IsElastic || job.Checkpoints is not null;

    /// <summary>Whether the weights are still those of the mark.</summary>
    public bool WeightsMatchResumePoint { get; set; }

    /// <summary>Whether the program has not run at all since the mark, so that its buffers and extra state belong to it too.</summary>
    public bool IsAtResumePoint { get; set; }

    /// <summary>Whether the steps have reached another multiple of the checkpoints' interval.</summary>
    public bool IsSaveDue => job.Checkpoints?.EverySteps is { } every && Steps / every > savedSteps / every;

    public long Steps => trainerState?.Position.TotalSteps ?? 0;

    public bool HasState => trainerState is { HasState: true } && resumePoint is not null;

    public bool ShardsState => Strategy.ShardsParameters;

    public TrainingCheckpoints? Checkpoints => storage;

    public EmergencyCheckpoint? Emergency => trainerState?.Checkpoints.Emergency;

    public Task<bool> RunAsync(Supervision supervision, CancellationToken cancellationToken)
    {
        this.supervision = supervision;
        this.cancellationToken = cancellationToken;
        started.SetResult(this);
        return ended.Task;
    }

    /// <summary>Attaches the models, restores the surviving state or a checkpoint, and begins to seek its position. Collective.</summary>
    public void Attach()
    {
        // The program may be inside a dispose scope, which must not free the strategies' tensors.
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        using var detaching = new Core.OnDispose(() => scope.Detach(scope.DisposablesView));
        trainerState = CreateTrainerState();
        job.Models.Attach(trainerState, () => createStrategy(Group), job.HandleFailure);
        storage = trainerState.Checkpoints.Open();
        trainerState.PrepareOptimizer();
        job.Models.WatchOptimizers();
        if (trainerState.Resumed is { } saved) RestoreLoop(saved);
        else StartWithoutState();

        var tally = new FitTally(Strategy, isSum: false);
        State = new FitState(trainerState, epochs: 1, default, tally, new StepClock(Strategy), cancellationToken)
        {
            MayResize = job.IsElastic,
            Seed = job.Position.Seed,
            Callbacks = trainerState.Membership is { } membership ? [membership, trainerState.Checkpoints] : [trainerState.Checkpoints],
        };
        savedSteps = Steps;
        if (trainerState.Resumed is null) Start();
    }

    /// <summary>Restores the state again, which undoes whatever the program has done on its way to the saved place. Collective.</summary>
    public void RestoreAgain()
    {
        trainerState!.RestoreAgain();
        RestoreLoop(trainerState.Resumed!);
    }

    /// <summary>Begins to train. Collective.</summary>
    public void Start()
    {
        trainerState!.StartFit(State!);
        Records = new LoopRecords(State!, job.Position);
        if (job.IsElastic) Snapshots = new RollbackSnapshots(trainerState, supervision.Mirror);
    }

    /// <summary>Moves the mark to the boundary at which the program is.</summary>
    public void UpdateResumePoint()
    {
        resumePoint = new ResumePoint(job.Position.ToNumbers(), job.Models.SaveSchedules());
        WeightsMatchResumePoint = true;
        IsAtResumePoint = true;
    }

    /// <summary>Saves the mark's state if that is due, and then does what any rank has requested. Collective.</summary>
    /// <param name="hasRequests">Whether any rank has a request.</param>
    public void SaveAndHandleRequests(bool hasRequests)
    {
        if (hasRequests) State!.SynchronizeRequests();
        State!.IsSaveDue |= IsSaveDue;
        if (Steps > 0) trainerState!.Checkpoints.OnStepBoundary(State);
        savedSteps = Steps;
        if (State.End == FitEnd.Cancellation) Cancel();
        if (!State.IsResizing) return;
        storage?.Wait();
        job.Pause();
    }

    /// <summary>Saves the last step of an outermost loop if the job saves by steps, and waits for the storage. Collective.</summary>
    public void SaveFinal()
    {
        if (Steps > 0) trainerState!.Checkpoints.SaveFinal(State!);
    }

    /// <summary>Returns the control to the supervisor.</summary>
    /// <param name="error">The reason; null after a pause, or at the normal end.</param>
    /// <param name="isLast">Whether the job ends too.</param>
    public void End(Exception? error, bool isLast)
    {
        this.isLast = isLast;
        if (error is not null || !isLast) Records?.Interrupt(error);
        // A supervisor would answer a lost rank with another generation.
        if (error is PeerLostException && isLast && job.IsElastic) error = new InvalidOperationException(error.Message, error);
        if (error is null) ended.TrySetResult(isLast);
        else ended.TrySetException(error);
    }

    public FitSnapshot? Capture(Exception? cause)
    {
        bool isLive = WeightsMatchResumePoint && job.Models.AreConsistent;
        if (!(isLive && IsAtResumePoint) && Snapshots?.Latest is { } earlier) return earlier;
        return isLive ? new(trainerState!.Position, trainerState.HasReplica, trainerState.Snapshot) : null;
    }

    public ValueTask DisposeAsync()
    {
        storage?.Dispose();
        if (trainerState is not null) supervision.Log?.Saved = trainerState.Checkpoints.Total;
        Snapshots?.Dispose();
        if (trainerState is null) Strategy.Dispose();
        else job.Models.Release(isLast);
        return default;
    }

    private TrainerState CreateTrainerState()
    {
        var state = new TrainerState(job.Models.First, job.Models.BindFirstOptimizer())
        {
            Strategy = Strategy,
            Control = supervision.Control,
            Extra = job.Extra,
            DivergenceRemedy = LoopRecords.DivergenceRemedy,
            ListAddedState = ListAddedState,
        };
        state.Checkpoints.Options = job.Checkpoints;
        if (supervision.Log is not { } log) return state;

        // If no rank has survived, the job's own checkpoints are the next best state.
        if (job.IsLateJoiner && job.Checkpoints is { Resumes: false } options) state.Checkpoints.Options = options with { Resume = true };
        state.Membership = new ElasticCallback(state, log, supervision.Mirror, supervision.IdleState);
        state.Checkpoints.EarlierTotal = log.Saved;
        state.Resume(supervision.State);
        return state;
    }

    // The position and the schedules vary in length, so a restore reads them itself.
    private IEnumerable<StateTensor> ListAddedState(TrainingState? saved)
    {
        IEnumerable<StateTensor> learned = job.Models.ListAddedState(saved);
        if (saved is not null || resumePoint is null) return learned;
        long[] schedules = Array.ConvertAll(resumePoint.Schedules, BitConverter.DoubleToInt64Bits);
        return [.. learned, StateTensor.OfNumbers(PositionKind, resumePoint.Position), StateTensor.OfNumbers(SchedulesKind, schedules)];
    }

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
        job.Models.Restore(schedules, job.Warn);
        job.Position.SetTarget(position);
        resumePoint = new ResumePoint(position, schedules);
        WeightsMatchResumePoint = true;
    }

    private void StartWithoutState()
    {
        job.Models.CheckWeightsPresent();
        job.Position.Seed = Strategy.Others.BroadcastFromFirst(job.Position.LogicalTime > 0 ? job.Position.Seed : random.initial_seed());
        job.Position.SetTarget([]);
        if (!job.IsElastic || !job.IsLateJoiner) return;
        job.Warn("the trained state was lost and there is no checkpoint, so training starts from step 0: pass --checkpoint-every");
    }

    private void Cancel()
    {
        SaveFinal();
        TrainingReport report = Records!.End(FitEnd.Cancellation);
        Records = null;
        job.Fail(new TrainingCanceledException(
            $"training was cancelled after step {Steps}", report, trainerState!.Checkpoints.SavedStep, cancellationToken));
    }

    private sealed record ResumePoint(long[] Position, double[] Schedules);
}
