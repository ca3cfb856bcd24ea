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
    private TrainerState? core;
    private TrainingCheckpoints? storage;
    private Mark? mark;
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
        bool isAlone = Strategy is SingleProcess && group.WorldSize == 1;
        if (isAlone || Strategy is GroupStrategy and { Traits.StepsInLockstep: true }) return;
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
    public RecoveryPoints? Points { get; private set; }

    /// <summary>The position in the state that the ranks have brought to this generation; none if there is no such state.</summary>
    public long[] SurvivingPosition => supervision.State?.Numbers(PositionKind) ?? [];

    /// <summary>Whether the job has any use for a mark.</summary>
    public bool KeepsState => job.IsElastic || job.Checkpoints is not null;

    /// <summary>Whether the weights are still those of the mark.</summary>
    public bool HasWeightsOfMark { get; set; }

    /// <summary>Whether the program has not run at all since the mark, so that its buffers and extra state belong to it too.</summary>
    public bool IsAtMark { get; set; }

    /// <summary>Whether the steps have reached another multiple of the checkpoints' interval.</summary>
    public bool IsSaveDue => job.Checkpoints?.EverySteps is { } every && Steps / every > savedSteps / every;

    public long Steps => core?.Position.TotalSteps ?? 0;

    public bool HasState => core is { HasState: true } && mark is not null;

    public bool ShardsState => Strategy.ShardsParameters;

    public TrainingCheckpoints? Checkpoints => storage;

    public EmergencyCheckpoint? Emergency => core?.Checkpoints.Emergency;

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
        core = CreateTrainerState();
        job.Models.Attach(core, () => createStrategy(Group), job.Handle);
        storage = core.Checkpoints.Open();
        core.PrepareOptimizer();
        job.Models.WatchOptimizers();
        if (core.Resumed is { } saved) RestoreLoop(saved);
        else StartWithoutState();

        var tally = new FitTally(Strategy, isSum: false);
        State = new FitState(core, epochs: 1, default, tally, new StepClock(Strategy), cancellationToken)
        {
            MayResize = job.IsElastic,
            Seed = job.Position.Seed,
            Callbacks = core.Membership is { } membership ? [membership, core.Checkpoints] : [core.Checkpoints],
        };
        savedSteps = Steps;
        if (core.Resumed is null) Start();
    }

    /// <summary>Restores the state again, which undoes whatever the program has done on its way to the saved place. Collective.</summary>
    public void RestoreAgain()
    {
        core!.RestoreAgain();
        RestoreLoop(core.Resumed!);
    }

    /// <summary>Begins to train. Collective.</summary>
    public void Start()
    {
        core!.StartFit(State!);
        Records = new LoopRecords(State!, job.Position);
        if (job.IsElastic) Points = new RecoveryPoints(core, supervision.Mirror);
    }

    /// <summary>Moves the mark to the boundary at which the program is.</summary>
    public void SetMark()
    {
        mark = new Mark(job.Position.ToNumbers(), job.Models.SaveSchedules());
        HasWeightsOfMark = true;
        IsAtMark = true;
    }

    /// <summary>Saves the mark's state if that is due, and then does what any rank has requested. Collective.</summary>
    /// <param name="hasRequests">Whether any rank has a request.</param>
    public void Rest(bool hasRequests)
    {
        if (hasRequests) State!.SynchronizeRequests();
        State!.IsSaveDue |= IsSaveDue;
        if (Steps > 0) core!.Checkpoints.OnStepBoundary(State);
        savedSteps = Steps;
        if (State.End == FitEnd.Cancellation) Cancel();
        if (!State.IsResizing) return;
        storage?.Wait();
        job.Pause();
    }

    /// <summary>Saves the last step of an outermost loop if the job saves by steps, and waits for the storage. Collective.</summary>
    public void SaveFinal()
    {
        if (Steps > 0) core!.Checkpoints.SaveFinal(State!);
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
        bool isLive = HasWeightsOfMark && job.Models.AreConsistent;
        if (!(isLive && IsAtMark) && Points?.Latest is { } earlier) return earlier;
        return isLive ? new(core!.Position, core.HasReplica, core.Snapshot) : null;
    }

    public ValueTask DisposeAsync()
    {
        storage?.Dispose();
        if (core is not null) supervision.Log?.Saved = core.Checkpoints.Total;
        Points?.Dispose();
        if (core is null) Strategy.Dispose();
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
        if (job.IsLate && job.Checkpoints is { Resumes: false } options) state.Checkpoints.Options = options with { Resume = true };
        state.Membership = new ElasticCallback(state, log, supervision.Mirror, supervision.Resting);
        state.Checkpoints.Earlier = log.Saved;
        state.Resume(supervision.State);
        return state;
    }

    // The position and the schedules vary in length, so a restore reads them itself.
    private IEnumerable<StateTensor> ListAddedState(TrainingState? saved)
    {
        IEnumerable<StateTensor> learned = job.Models.ListAddedState(saved);
        if (saved is not null || mark is null) return learned;
        long[] schedules = Array.ConvertAll(mark.Schedules, BitConverter.DoubleToInt64Bits);
        return [.. learned, StateTensor.OfNumbers(PositionKind, mark.Position), StateTensor.OfNumbers(SchedulesKind, schedules)];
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
        job.Position.Seek(position);
        mark = new Mark(position, schedules);
        HasWeightsOfMark = true;
    }

    private void StartWithoutState()
    {
        job.Models.CheckWeightsPresent();
        job.Position.Seed = Strategy.Others.OfFirst(job.Position.Tick > 0 ? job.Position.Seed : random.initial_seed());
        job.Position.Seek([]);
        if (!job.IsElastic || !job.IsLate) return;
        job.Warn("the trained state was lost and there is no checkpoint, so training starts from step 0: pass --checkpoint-every");
    }

    private void Cancel()
    {
        SaveFinal();
        TrainingReport report = Records!.End(FitEnd.Cancellation);
        Records = null;
        job.Fail(new TrainingCanceledException(
            $"training was cancelled after step {Steps}", report, core!.Checkpoints.SavedStep, cancellationToken));
    }

    private sealed record Mark(long[] Position, double[] Schedules);
}
