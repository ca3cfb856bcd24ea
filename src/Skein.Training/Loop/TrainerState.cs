using Skein.Core.Numerics;
using Skein.Training.Callbacks;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Loop.Balancing;
using Skein.Training.Loop.BuiltIn;
using Skein.Training.Loop.Sharing;
using Skein.Training.Strategies;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// All state that a <see cref="Trainer{TBatch}"/> holds between calls: the model, optimizer, strategy, position and schedules.
/// <see cref="Snapshot"/> is its <c>state_dict</c>, and <see cref="Restore"/> its <c>load_state_dict</c>. Used by one call at a time.
/// </summary>
/// <remarks>
/// <para>
/// A saved state arrives in one of two ways. <see cref="Restore"/> only loads it, and the next fit trains on from there.
/// <see cref="Resume"/> continues an interrupted run: the program runs again from its top, skips the fits that it had completed, and
/// continues the interrupted one.
/// </para>
/// <para>
/// Both only record the state, because the tensors that receive it do not exist yet. A fit then calls:
/// 1. <see cref="Attach"/>, which attaches the model to the strategy, and may shard it.
/// 2. <see cref="PrepareOptimizer"/>, which creates the optimizer, and loads the model, optimizer, schedules and position.
/// 3. <see cref="StartFit"/>, which after a resume also loads the interrupted fit's own progress.
/// </para>
/// </remarks>
internal sealed class TrainerState
{
    // The state that the next PrepareOptimizer loads.
    private TrainingState? stateToLoad;
    private bool hasOptimizer;
    private long inferenceCount;
    private bool isAttachedForInference;

    public TrainerState(nn.Module model, OptimizerBinding optimizer)
    {
        (Model, Optimizer) = (model, optimizer);
        Checkpoints = new CheckpointCallback(this);
        Replicas = new ReplicaCallback(this);
        Balancer = new BatchBalancer(this);
    }

    public nn.Module Model { get; }

    /// <summary>The device of the parameters; the CPU if all of them are on servers.</summary>
    public Device Device => Model.parameters().FirstOrDefault()?.device ?? CPU;

    /// <summary>The advice in an out-of-memory error. The <c>skein</c> command replaces it by advice that names its options.</summary>
    public Func<long?, string> MemoryRemedy { get; set; } = static _ =>
        "lower BatchSize, raise GradientAccumulation, or use MixedPrecision, ActivationCheckpointing or ShardedDataParallel";

    /// <summary>The advice when a fit ends with a model that is NaN or infinite; null lets such a fit succeed.</summary>
    public string? DivergenceRemedy { get; set; } = FiniteModelCheck.DefaultRemedy;

    /// <summary>Whether the model and the loss call collectives; null if a fit has to find out.</summary>
    public bool? CallsCollectives { get; set; }

    /// <summary>Whether the steps enable <see cref="FusedOperator"/>.</summary>
    public bool FusesOperators { get; set; }

    /// <summary>Whether nothing but this trainer changes the model, so that a series of evaluations compares and hashes it once.</summary>
    public bool OwnsModel { get; set; }

    /// <inheritdoc cref="StepBatch.LossRead"/>
    public Action<double>? LossRead { get; set; }

    /// <inheritdoc cref="Trainer{TBatch}.SkipSteps"/>
    public StepRanges SkippedSteps { get; set; } = StepRanges.None;

    public OptimizerBinding Optimizer { get; }

    public Strategy Strategy { get; set; } = new SingleProcess();

    /// <summary>Whether the program has set the strategy, so that it is not the launcher's.</summary>
    public bool HasOwnStrategy { get; set; }

    /// <summary>Called after each fit has bound the optimizer, before any state is restored; or null.</summary>
    public Action? OptimizerBound { get; set; }

    /// <summary>Lists the moving averages among the trainer's callbacks, whose tensors are part of the state.</summary>
    public Func<IEnumerable<ExponentialMovingAverage>> ListAverages { get; init; } = static () => [];

    public TrainingPosition Position { get; set; }

    /// <inheritdoc cref="Trainer{TBatch}.Seed"/>
    public long Seed { get; set; }

    /// <inheritdoc cref="Trainer{TBatch}.RandomPerRank"/>
    public bool RandomPerRank { get; set; }

    /// <summary>The position in the ranks' streams; null unless the last step read from streams.</summary>
    public StreamCursor? StreamCursor { get; set; }

    /// <summary>
    /// This rank's work in the running or last asynchronous fit; null unless its batches came from <see cref="Strategy.Queue"/>.
    /// </summary>
    public SharedWork? SharedWork { get; set; }

    public Schedules Schedules { get; } = new();

    /// <summary>The length of the only fit of a <c>skein train</c> job; null for a program's trainer.</summary>
    public FitBudget? Budget { get; set; }

    /// <summary>A trainer's mixed precision, which also sets <see cref="Scaler"/>; null for none.</summary>
    public MixedPrecision? Precision
    {
        get;
        set
        {
            field = value;
            Scaler = value?.Type == ScalarType.Float16 ? new LossScaler(value) : null;
        }
    }

    /// <summary>The loss scale; null unless training in float16.</summary>
    public LossScaler? Scaler { get; set; }

    /// <summary>The program's own state, which is saved with the trainer's.</summary>
    public ExtraState Extra { get; init; } = new();

    /// <summary>
    /// Lists a custom loop's additional state; null for a trainer. Given a saved state, it lists the tensors that receive that state.
    /// </summary>
    public Func<TrainingState?, IEnumerable<StateTensor>>? ListAddedState { get; init; }

    public LoggedMetrics Metrics { get; } = new();

    /// <summary>The completed fits, which a resumed program skips.</summary>
    public FitHistory History { get; } = new();

    /// <summary>
    /// The requests to cancel, save and pause. A job's supervisor replaces this control by one that outlives the trainer.
    /// </summary>
    public FitControl Control { get; set; } = new();

    public CheckpointCallback Checkpoints { get; }

    /// <summary>Compares the ranks' replicas of the model, to detect corruption.</summary>
    public ReplicaCallback Replicas { get; }

    public BatchBalancer Balancer { get; private set; }

    /// <summary>The link to an elastic job; null if the set of ranks is fixed.</summary>
    public IMembershipCallback? Membership { get; set; }

    /// <summary>The running fit, or the last one; null before the first.</summary>
    public FitState? Fit { get; private set; }

    /// <summary>The state of the interrupted run that this trainer resumes, until a fit has started from it.</summary>
    public TrainingState? Resumed { get; private set; }

    /// <summary>Whether the trainer continues an interrupted run, so that its fits count from where they originally started.</summary>
    public bool IsContinuation { get; private set; }

    /// <summary>The position at which the running or the next fit starts. In a resumed run, it is where that originally started.</summary>
    public TrainingPosition NextFitStart { get; set; }

    /// <summary>Whether nothing has been trained or restored yet.</summary>
    public bool IsNew => !hasOptimizer && stateToLoad is null;

    /// <summary>Whether <see cref="Snapshot"/> is valid: the optimizer exists, and no restore is outstanding.</summary>
    public bool HasState => hasOptimizer && stateToLoad is null && Resumed is null;

    /// <summary>
    /// Whether <see cref="Snapshot"/> is the full, unsharded state after a completed step, so that this rank can save it alone.
    /// </summary>
    public bool HasReplica => Strategy is IServedModel served
        ? served.IsSalvaged
        : HasState && Replicas.IsVerified && Strategy is { IsConsistent: true, ShardsParameters: false };

    /// <summary>
    /// After a failure, fetches the state from the parameter servers, if it is worth saving. See <see cref="HasReplica"/>.
    /// </summary>
    public void Salvage(Exception cause)
    {
        if (!HasState || !IdleState.IsSoundAfter(cause) || Checkpoints.Emergency is not { } emergency) return;
        (Strategy as IServedModel)?.Salvage(cause, emergency.Options.Warn);
    }

    /// <summary>Makes the next <see cref="PrepareOptimizer"/> load <paramref name="saved"/>.</summary>
    public void Restore(TrainingState saved) => stateToLoad = saved;

    /// <summary>Makes the following fits resume an interrupted run. The snapshot is null if that run had no state yet.</summary>
    public void Resume(TrainingState? snapshot) => (stateToLoad, Resumed, IsContinuation) = (snapshot, snapshot, true);

    /// <summary>Returns views of this rank's model, optimizer, strategy and schedule state, and the position.</summary>
    public IReadOnlyList<StateTensor> State() =>
        [.. ListRestorableState(), .. Schedules.State(), .. Strategy.TrainedAhead.State(), .. StreamCursor?.State(Position) ?? []];

    /// <summary>Returns <see cref="State"/>, plus what a fit needs to continue exactly as if it had not been interrupted.</summary>
    public IReadOnlyList<StateTensor> Snapshot() => [.. State(), .. Fit?.State() ?? [], .. History.State(), RankGenerator.State(Strategy)];

    /// <summary>Attaches the model to the strategy, like wrapping it in DDP or FSDP. Collective.</summary>
    public void Attach()
    {
        isAttachedForInference = false;
        Optimizer.PrepareToShard(Strategy, Model);
        Strategy.AttachForTrainer(Model);
    }

    /// <summary>Makes the moving averages follow the attached model.</summary>
    public void AttachAverages()
    {
        foreach (ExponentialMovingAverage average in ListAverages()) average.Attach(Strategy, Model);
    }

    /// <summary>Applies a <see cref="Restore"/> at once, instead of in the next call. Collective.</summary>
    public void LoadNow()
    {
        Attach();
        AttachAverages();
        PrepareOptimizer();
    }

    /// <summary>Lets go of what belongs to the strategy, before an elastic job replaces that and restores the state.</summary>
    /// <param name="shardsAgain">Whether the next strategy shards the parameters.</param>
    public void Detach(bool shardsAgain)
    {
        isAttachedForInference = false;
        Optimizer.Unbind(Model, shardsAgain);
        Checkpoints.Detach();
        Balancer = new BatchBalancer(this) { Mode = Balancer.Mode };
    }

    /// <summary>Removes the last fit's progress from <see cref="Snapshot"/>, so that the next fit cannot mistake it for its own.</summary>
    public void ForgetFit()
    {
        Fit?.ConsensusModel?.Dispose();
        Fit = null;
    }

    /// <summary>Undoes a <see cref="Resume"/> from which no fit has started, so that the next fit looks for a checkpoint again.</summary>
    public void DropResumed()
    {
        if (Resumed is null) return;
        Resumed = null;
        stateToLoad = null;
        hasOptimizer = false;
    }

    /// <summary>Returns which fits are completed and where the next one starts, for the other ranks of an elastic job.</summary>
    public long[] SaveFits() => [.. NextFitStart.ToNumbers(), .. History.Save()];

    /// <summary>Continues after the fits that <see cref="SaveFits"/> has returned.</summary>
    public void LoadFits(long[] numbers)
    {
        NextFitStart = TrainingPosition.OfNumbers(numbers.AsSpan(0, TrainingPosition.Numbers));
        History.Load(numbers[TrainingPosition.Numbers..]);
    }

    /// <summary>Creates or extends the optimizer of the attached model, and applies an outstanding restore. Collective.</summary>
    public void PrepareOptimizer()
    {
        Optimizer.Bind(Strategy, Model);
        OptimizerBound?.Invoke();
        hasOptimizer = true;
        if (stateToLoad is null) return;
        IReadOnlyList<StateTensor> targets = ChooseStateToRestore(stateToLoad);
        TrainingState saved = stateToLoad;
        stateToLoad = null;
        StateTensor[] parts = [.. targets, RankGenerator.State(Strategy)];
        try
        {
            if (Checkpoints.Current is { } checkpoints) checkpoints.Restore(saved, parts, Model);
            else LearnedState.Restore(saved, parts, Strategy, Model);
        }
        catch (InvalidDataException error) when (LearnedState.IsMismatch(error))
        {
            StopExit.Refuse(error);
            throw;
        }

        Schedules.Restore(saved);
        Strategy.TrainedAhead.Restore(saved);
        StreamCursor = StreamCursor.Of(saved);
        Extra.Restored = (saved, Strategy);
    }

    /// <summary>Applies <see cref="Resumed"/> a second time, before the fit has started. Collective.</summary>
    public void RestoreAgain() => LearnedState.Restore(Resumed!, ListRestorableState(Resumed), Strategy, Model);

    /// <summary>Attaches the model for evaluation or prediction, which need an optimizer only to apply a restore. Collective.</summary>
    public void PrepareForInference<TInput>(Dataset<TInput> data, int batchSize)
    {
        if (!isAttachedForInference) Attach();
        isAttachedForInference = OwnsModel;
        TrainingSetupCheck.Check(Strategy, data, ("the batch size", batchSize));
        if (stateToLoad is not null) PrepareOptimizer();
        inferenceCount++;
        // Training steps use the non-negative random streams, so inference uses the negative streams.
        if (RandomPerRank) RankGenerator.Seed(Strategy, (long)new SplitMix64(Seed, -inferenceCount).State);
    }

    /// <summary>Returns the report of a fit that the resumed run had already completed; null if the fit has to run.</summary>
    public TrainingReport? SkipCompletedFit(int epochs)
    {
        if (Resumed is not null) History.Restore(Resumed);
        if (History.TrySkip(epochs) is not { } fit) return null;
        // The first fit that runs restores the state again: its optimizer may have more parameters, and the program may change the model
        // before it.
        if (!History.HasFitsToSkip) stateToLoad = Resumed;
        Checkpoints.Current?.Complete();
        TrainingPosition start = NextFitStart;
        NextFitStart = fit.End;
        var empty = new FitTally(Strategy, isSum: false);
        return empty.Report(fit.End.TotalSteps - start.TotalSteps, fit.End.Epoch - start.Epoch) with { End = fit.Reason };
    }

    /// <summary>Restores a fit's part of the resumed state, and starts its callbacks. Collective.</summary>
    public void StartFit(FitState fit)
    {
        Fit = fit;
        if (Resumed is not null) fit.Restore(Resumed);
        foreach (ITrainerCallback callback in fit.Callbacks) callback.OnFitStart(fit);
        Resumed = null;
        Extra.Restored = null;
        Checkpoints.Current?.ReleaseResumedCheckpoint();
    }

    /// <summary>Returns the largest of the ranks' values. Collective.</summary>
    public long AllReduceMax(long local) => (long)Strategy.Gather([local]).Max(static rank => rank[0]);

    /// <summary>
    /// Lists the state that is restored by copying into tensors. <paramref name="saved"/> is the state to restore; null when saving.
    /// </summary>
    private IReadOnlyList<StateTensor> ListRestorableState(TrainingState? saved = null)
    {
        if (!hasOptimizer) throw new InvalidOperationException("the trainer has no state yet: call FitAsync first");
        IReadOnlyList<StateTensor> learned = LearnedState.ListParts(Strategy, Model, Optimizer.Current!, saved);
        IEnumerable<StateTensor> extra = Extra.State(Strategy, saved);
        return [.. learned, CreatePositionTensor(), .. extra, .. Scaler?.State() ?? [], .. ListAddedState?.Invoke(saved) ?? []];
    }

    private StateTensor CreatePositionTensor()
    {
        StateTensor part = StateTensor.OfNumbers("position", Position.ToNumbers());
        return part with { Restored = () => Position = TrainingPosition.OfNumbers(part.Value.ToArray<long>()) };
    }

    /// <summary>
    /// Falls back to the latest checkpoint if part of an elastic job's in-memory state was lost with its ranks. Collective.
    /// </summary>
    /// <returns>The tensors that receive the chosen state.</returns>
    private IReadOnlyList<StateTensor> ChooseStateToRestore(TrainingState state)
    {
        IReadOnlyList<StateTensor> parts = ListRestorableState(state);
        if (Membership is null) return parts;
        // A logical AND over all ranks.
        bool isComplete = Strategy.Others.Groups
            .Aggregate(parts.All(state.Covers), static (all, group) => ValueCollectives.AllTrue(group, all));
        if (isComplete) return parts;

        // If there is a checkpoint, this call makes it the state to load.
        if (Checkpoints.Current is not null) Checkpoints.ResumeFromLatest();
        if (stateToLoad != state) return ListRestorableState(stateToLoad);
        if (Strategy.ShardsParameters) LearnedState.RequireFullModel(state.WithTiedNames(Model), parts, Strategy);
        return parts;
    }
}
