using System.Diagnostics;
using System.Runtime.InteropServices;
using Skein.Collectives.Primitives;
using Skein.Collectives.Recording;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Losses;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using Skein.Training.Strategies.LoopChecks;
using Skein.Training.Telemetry;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Defines how training is distributed across ranks. Every rank must make the same calls in the same order, from one thread.
/// </summary>
/// <remarks>
/// A strategy is used in three stages:
/// <list type="number">
/// <item>
/// <see cref="Attach(nn.Module)"/> makes the ranks' models equal, and lets the strategy create its buckets or shards in
/// <see cref="Prepare"/>.
/// </item>
/// <item>
/// Each step runs <see cref="Step(TrainingStep)"/>: the backward passes, the gradient synchronization, and the optimizer update.
/// </item>
/// <item><see cref="Complete"/> gives the model its final parameters on every rank.</item>
/// </list>
/// <para>
/// A custom strategy usually derives from <see cref="GroupStrategy"/> and implements only the step; see <c>samples/OwnStrategy</c>.
/// </para>
/// <para>
/// This is a class, not an interface, because all strategies share logic that keeps state and must run in a fixed order: attaching the
/// model and optimizer, keeping FP32 master weights, serving both <c>Trainer</c> and custom loops, tracking consistency and leaving the
/// job. A class can also keep the trainer's hooks internal. Optional capabilities are internal interfaces (<c>IModelLayout</c>,
/// <c>IServedModel</c>). Since C# allows only one base class, strategies are combined by wrapping one in another
/// (<c>ModelParallelStrategy.Inner</c>).
/// </para>
/// </remarks>
public abstract partial class Strategy : IDisposable, IAsyncDisposable
{
    // This file has the three stages. The class's other files declare the helpers that it uses:
    // - Layout: how the model is distributed over the ranks, replicated or sharded.
    // - Others: the job's other ranks and their process groups, for control messages between steps.
    // - IsInnerStrategy: whether tensor or pipeline parallelism wraps this strategy, which then sees only a part of the model.
    // - LoopCheck, StepCheck, OptimizerCheck and RepeatedParameters: checks for mistakes in the program's loop and optimizer.
    // - adapterProbe: finds layers whose weight is used without their LoRA adapter.
    private nn.Module? model;

    // The FP32 master weights of half-precision parameters; null if there are none.
    private MasterWeights? masters;

    // The last result of OptimizedParameters(model).
    private OptimizedParameters? optimizedParameters;

    // The group that JoinAsync has created; null if the caller owns the group.
    private ProcessGroup? ownedGroup;

    // Traces the modules of a custom training loop; a trainer traces them itself.
    private ModuleSpans? moduleSpans;

    /// <summary>The zero-based data-parallel rank. Ranks that hold parts of the same model replica have the same value.</summary>
    public abstract int Rank { get; }

    /// <summary>The data-parallel world size: the number of model replicas that share the global batch.</summary>
    public abstract int WorldSize { get; }

    /// <summary>Whether this is the job's main process, which should print logs and write files. True on exactly one rank.</summary>
    public bool IsMain => Rank == 0 && !IsStandIn && Others.Groups.All(static group => group.Rank == 0);

    /// <summary>Whether it only holds the model of a restarted process that is catching up with the other ranks.</summary>
    internal bool IsStandIn { get; init; }

    /// <summary>Advice to add when the ranks' data or settings differ; null for none.</summary>
    internal string? SetupRemedy { get; set; }

    /// <summary>The total time that the training thread has waited for other ranks since the strategy was created.</summary>
    public TimeSpan CommunicationTime { get; protected set; }

    /// <summary>
    /// Whether the parameters and optimizer state reflect only completed steps. It becomes false if a step throws after modifying them;
    /// training can then continue only from a checkpoint, with a new strategy.
    /// </summary>
    /// <remarks>
    /// <c>DataParallel</c> and <c>ShardedDataParallel</c> communicate before the update, but <c>LocalSgd</c> and <c>Gossip</c> can fail
    /// after it. A parameter server may have applied a gradient even though its reply was lost.
    /// </remarks>
    public bool IsConsistent { get; private set; } = true;

    /// <summary>
    /// Attaches the model to this strategy and synchronizes it across ranks; call it before the first step. Calling it again with the same
    /// model, as a <see cref="Trainer"/> does before each fit, picks up newly frozen or unfrozen parameters and newly loaded values.
    /// </summary>
    /// <exception cref="InvalidOperationException">The ranks' models differ, or another model is attached already.</exception>
    public void Attach(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is not null && !ReferenceEquals(this.model, model))
        {
            throw new InvalidOperationException($"another model is already attached; use one {GetType().Name} for each model");
        }

        // 1. Check that the model can be trained here. The first check is for Skein's guard against TorchSharp freeing a tensor in use.
        HandleLifetimes.Require();
        CustomLoopCheck.BeforeAttach?.Invoke();
        CheckAdapters(model);
        CheckDevices(model);
        ConnectNccl(model);
        RecurrentLayers.Hook(model, movesWeights: ShardsParameters);

        // 2. Load the weights that are still in their file (deferred), unless the strategy reads its shards from there itself.
        if (ReadsDeferredWeights) DeferredWeights.CheckUnmodified(model);
        else DeferredWeights.Load(model);
        Parameter[] trained = ModelParameters.Trainable(model);
        // Called for its side effect: it copies the values that the program has loaded since the last call into the master weights.
        _ = masters?.Of(trained);

        // 3. Record what later checks need from the full model, and let the strategy synchronize, bucket or shard it.
        if (!IsInnerStrategy) InspectFullModel(model, trained);
        Prepare(model, isChanged: this.model is null || !trained.SequenceEqual(Trained, ModelParameters.Identity));
        // Listed again, because Prepare may have replaced parameters.
        Trained = ModelParameters.Trainable(model);
        this.model = model;

        // 4. Get ready for the first step. Backward passes run on this thread, whose dispose scopes free their tensors.
        if (Trained.Count > 0) BackwardThread.UseCaller(Trained[0]);
        if (IsInnerStrategy) return;

        // A custom training loop runs its first forward pass before any step has seeded the GPU.
        DeviceGenerator.FollowCpu();
        StartModelChecks(model);
    }

    /// <summary>
    /// Attaches a model and redirects its optimizer to the parameters or shards that this rank updates. For half-precision models, an
    /// optimizer created from <see cref="OptimizedParameters"/> updates FP32 master weights instead.
    /// </summary>
    /// <param name="model">The model to train.</param>
    /// <param name="optimizer">
    /// A new TorchSharp optimizer over the model's parameters; its parameter groups and their options are kept.
    /// </param>
    /// <exception cref="NotSupportedException">
    /// The parameters are sharded, and the optimizer cannot be redirected to the shards.
    /// </exception>
    public void Attach(nn.Module model, optim.Optimizer optimizer)
    {
        ArgumentNullException.ThrowIfNull(optimizer);
        ArgumentNullException.ThrowIfNull(model);
        RepeatedParameters.BeforeAttach(optimizer, model);
        // The optimizer's groups must be recorded now, because attaching replaces the parameters with shards.
        Func<OptimizedParameters, optim.Optimizer>? redirect = ShardsParameters ? OptimizerParameters.Move(optimizer, model) : null;
        Attach(model);
        redirect?.Invoke(OptimizedParameters(model));
        OptimizerCheck.Run(optimizer, model, isRedirected: true);
        AttachedOptimizer = optimizer;
        Layout.WatchOptimizer(optimizer);
    }

    /// <summary>
    /// Returns this rank's slice of a global batch, so that a custom training loop can iterate over its data as in a single process.
    /// </summary>
    /// <param name="batch">
    /// The same on every rank, of any shape. A shuffling <c>DataLoader</c> without a seed gives each rank another; <c>DistributedLoop</c>
    /// splits such a loader correctly.
    /// </param>
    /// <param name="dimension">The batch dimension.</param>
    /// <returns>
    /// A view of the batch. If it does not divide evenly, the first ranks get one extra sample, and the last ranks may get none.
    /// </returns>
    public Tensor PartOf(Tensor batch, int dimension = 0)
    {
        ArgumentNullException.ThrowIfNull(batch);
        LoopCheck.OnBatch();
        (int start, int count) = DistributedSampler.Split((int)batch.shape[dimension], WorldSize, Rank);
        StepCheck.Batches.Record(() => SampleHashes.Of(batch, dimension));
        return batch.narrow(dimension, start, count);
    }

    /// <inheritdoc cref="PartOf(Tensor, int)"/>
    /// <param name="batch">The samples of the global batch before collation; the same on every rank.</param>
    /// <returns>
    /// This rank's samples. If the batch does not divide evenly, the first ranks get one extra, and the last ranks may get none.
    /// </returns>
    public IReadOnlyList<T> PartOf<T>(IReadOnlyList<T> batch)
    {
        ArgumentNullException.ThrowIfNull(batch);
        LoopCheck.OnBatch();
        (int start, int count) = DistributedSampler.Split(batch.Count, WorldSize, Rank);
        StepCheck.Batches.Record(() => SampleHashes.Of(batch));
        return [.. batch.Skip(start).Take(count)];
    }

    /// <summary>The optimizer that was attached with the model; null if only the model was attached.</summary>
    internal optim.Optimizer? AttachedOptimizer { get; private set; }

    /// <summary>Returns the distinct parameters that this rank's optimizer should update. Attaches the model if necessary.</summary>
    public OptimizedParameters OptimizedParameters(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is null) Attach(model);
        return optimizedParameters = new OptimizedParameters(this, model);
    }

    /// <summary>
    /// Replaces <c>optimizer.step()</c> in a custom training loop: synchronizes the gradients and updates the parameters. The gradient is
    /// the sum over ranks divided by the sum of their weights (an estimate of it, if ranks step independently). A mean loss over equal
    /// local batches needs no weight; a loss summed over n samples has weight n.
    /// </summary>
    /// <remarks>
    /// A mean loss with weight n makes the gradient n times too small, which this method cannot detect, because it never sees the loss.
    /// <c>DistributedLoop</c> takes the mean loss, and weights it itself.
    /// <para>
    /// Only this method communicates, unless <c>DataParallelOptions.Overlap</c> reduces buckets during the backward pass. The first step
    /// warns if the ranks' weights differ, as they do after only one rank has loaded a file.
    /// </para>
    /// </remarks>
    /// <param name="optimizer">The attached optimizer, or one created from <see cref="OptimizedParameters"/>.</param>
    /// <param name="weight">The weight of this rank's gradients, 0 or more.</param>
    /// <param name="maxNorm">The norm to clip the whole model's gradient to, or null for no clipping.</param>
    /// <param name="maxValue">The absolute value to clip each gradient element to, or null for no clipping.</param>
    /// <param name="stop">Whether this rank requests a stop.</param>
    /// <returns>Whether any rank requested a stop, in which case all ranks should stop after this step.</returns>
    public bool Step(optim.Optimizer optimizer, double weight = 1, double? maxNorm = null, double? maxValue = null, bool stop = false)
    {
        ArgumentNullException.ThrowIfNull(optimizer);
        if (!double.IsFinite(weight) || weight < 0)
        {
            throw new ArgumentOutOfRangeException(nameof(weight), weight, "the weight must be finite and at least 0");
        }

        if (model is null) throw new InvalidOperationException("no model is attached; call Attach before the first step");

        // Check the optimizer and the program's loop for mistakes.
        RepeatedParameters.Run(optimizer, model);
        IReadOnlySet<Parameter> updated = OptimizerParameters.Distinct(optimizer);
        CheckOptimizerHasParameters(updated);
        LoopCheck.OnStep(isCustom: true);
        OptimizerCheck.Run(optimizer, model, isRedirected: false);

        // The program's backward passes have ended. Check their gradients, and bring them into the form that the strategy reduces.
        Layout.BeginCustomStep();
        if (weight > 0) adapterProbe?.CheckAnyCalled();
        if (!KeepsSparseGradients) DenseGradients.Make(Trained);

        StepCheck.BeforeStep(model, optimizer);
        var step = new TrainingStep(optimizer, [.. updated], (float)weight, stop) { MaxNorm = maxNorm, MaxValue = maxValue };
        StepOutcome outcome = RunAndTrace(step, model);
        StepCheck.AfterStep();
        return outcome.Stop;
    }

    /// <summary>
    /// Finishes training: gives the model its final parameters and buffers, identical on every rank. Call it after the last step of a
    /// custom training loop.
    /// </summary>
    /// <exception cref="InvalidOperationException">
    /// The ranks' parameters differ, as they do after a loop that calls <c>optimizer.step()</c> itself, or a parameter or buffer has become
    /// NaN or infinite.
    /// </exception>
    public void Complete()
    {
        CompleteFit();
        StepCheck.OnComplete();
        LoopCheck.OnComplete();
        CheckFinite(FiniteModelCheck.DefaultRemedy);
    }

    /// <summary>Completes the training of a <see cref="Trainer"/>, which needs no check of its loop.</summary>
    /// <param name="updateBuffers">Called once the model has its final parameters, before its buffers are synchronized.</param>
    internal void CompleteFit(Action? updateBuffers = null)
    {
        ConfirmCollectives();
        masters?.CopyFromModelIfWritten();
        Finish();
        updateBuffers?.Invoke();
        SynchronizeBuffers();
    }

    /// <summary>
    /// Runs <see cref="Step(TrainingStep)"/> for a trainer or a custom loop. If it throws, this updates <see cref="IsConsistent"/>.
    /// </summary>
    internal StepOutcome Run(TrainingStep step)
    {
        BeginStep(step);
        try
        {
            using IDisposable? benchmark = MayBenchmark(step) ? Cudnn.BenchmarkFirstSteps() : null;
            StepOutcome outcome = Step(step);
            LabelGuard.Current?.ThrowIfFound();
            return outcome;
        }
        catch (Exception error)
        {
            if (step.HasChanged) IsConsistent = false;
            else RestoreRunningStatistics();
            // LibTorch reports only a symptom of an error in a backward hook, so throw that error instead.
            if (error is ExternalException) BackwardFailure.Cause?.Throw();
            throw;
        }
        finally
        {
            step.Probe?.End();
            DifferentiableCollectives.EndStep();
        }
    }

    // A custom loop's passes have already run. Ranks that divide one replica repeat some layers, and must get the same bits from them.
    private bool MayBenchmark(TrainingStep step) =>
        step.Batch is not null && Trained is [{ device_type: TorchSharp.DeviceType.CUDA }, ..] && !IsInnerStrategy
        && this is not ModelParallelStrategy;

    /// <summary>Does what every strategy needs before a step: seeds the GPU, checks the model, and prepares for a failure.</summary>
    private void BeginStep(TrainingStep step)
    {
        step.Owner = this;
        LoopCheck.OnStep(isCustom: false);
        StartedSteps++;
        if (Trained.Count > 0)
        {
            DeviceGenerator.Reseed(Trained[0]);
            BackwardThread.UseCaller(Trained[0]);
        }

        CheckModel(step);
        masters?.CopyFromModelIfWritten();
        BackwardFailure.Cause = null;
        // A step without a batch is a custom training loop's. Its passes have already run, so the probe cannot watch them.
        step.Probe = step.Batch is null ? null : adapterProbe;
        step.Probe?.Begin();
        // If the step fails before its update, Run restores these batch norm statistics.
        SaveRunningStatistics();
    }

    /// <summary>Runs a custom loop's step, and records it in the trace as the optimizer phase.</summary>
    private StepOutcome RunAndTrace(TrainingStep step, nn.Module model)
    {
        long start = Stopwatch.GetTimestamp();
        moduleSpans?.EndBackward(start);
        StepOutcome outcome = Run(step);
        TraceLog.OfThisProcess.Add(TraceKind.Optimizer, "optimizer", start);
        moduleSpans ??= ModuleSpans.Of(model);
        moduleSpans?.EndStep();
        return outcome;
    }

    /// <summary>Leaves the job cleanly and frees the strategy's memory. A process group supplied by the caller stays open.</summary>
    public async ValueTask DisposeAsync()
    {
        LoopCheck.WarnIfNeverStepped();
        await OnLeaveAsync().ConfigureAwait(false);
        Dispose(true);
        if (ownedGroup is not null) await ownedGroup.DisposeAsync().ConfigureAwait(false);
        GC.SuppressFinalize(this);
    }

    /// <inheritdoc cref="DisposeAsync"/>
    public void Dispose()
    {
        LoopCheck.WarnIfNeverStepped();
        OnLeaveAsync().AsTask().Block();
        Dispose(true);
        ownedGroup?.DisposeAsync().AsTask().Block();
        GC.SuppressFinalize(this);
    }

    /// <summary>Called by <see cref="Attach(nn.Module)"/> so that the strategy can create or rebuild its per-parameter state.</summary>
    /// <param name="model">The model, which may have been attached before.</param>
    /// <param name="isChanged">Whether the set of trainable parameters has changed; true on the first call.</param>
    protected virtual void Prepare(nn.Module model, bool isChanged) { }

    /// <summary>
    /// Runs one training step: <see cref="TrainingStep.Backward(double)"/>, gradient synchronization, then
    /// <see cref="TrainingStep.Update"/>. An exception before the update leaves the parameters unchanged.
    /// </summary>
    /// <returns>The step's outcome after synchronization.</returns>
    protected abstract StepOutcome Step(TrainingStep step);

    /// <summary>
    /// Sums each value in place across the data-parallel ranks, counting each model replica once. All ranks must call it.
    /// </summary>
    protected internal abstract void Sum(Span<double> values);

    /// <summary>Called after the last step of a fit to give the model its final parameters, identical on every rank.</summary>
    protected internal virtual void Finish() { }

    /// <summary>
    /// Returns the additional state to checkpoint besides parameters and optimizer state: the attached model's buffers and the strategy's
    /// own tensors.
    /// </summary>
    public virtual IEnumerable<StateTensor> State(nn.Module model)
    {
        ArgumentNullException.ThrowIfNull(model);
        return model.named_buffers().Select(entry => new StateTensor(
            "buffer", entry.name, entry.buffer.alias().DetachFromDisposeScope(),
            new Placement(TensorSlice.Whole(entry.buffer.shape), StateRule.PerRank, Rank, WorldSize)));
    }

    /// <summary>Frees the strategy's memory.</summary>
    protected virtual void Dispose(bool disposing)
    {
        if (!disposing) return;
        masters?.Dispose();
        foreach (Tensor saved in savedStatistics) saved.Dispose();
    }
}
