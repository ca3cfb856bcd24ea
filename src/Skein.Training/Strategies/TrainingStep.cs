using Skein.Training.Adapters;
using Skein.Training.Kernels.Products;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using Skein.Training.Strategies.GlobalBatch;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// One training step as seen by a <see cref="Strategy"/>: the backward passes over this rank's samples, then the optimizer update. A
/// strategy uses it the same way under a <see cref="Trainer"/> or a custom training loop, and for a whole model or one partition of it.
/// </summary>
public class TrainingStep
{
    // As in clip_grad_norm_, this is added to the norm before dividing by it.
    private const double NormEpsilon = 1e-6;

    // The norm takes a pass over all gradients.
    private const int StepsBetweenNorms = 100;

    private readonly StepBatch? batch;
    private readonly IReadOnlyList<Parameter> updated;
    private readonly float weight;
    private Strategy? owner;

    /// <summary>Creates a trainer's step, whose passes over the batch the strategy has yet to run.</summary>
    internal TrainingStep(StepBatch batch, optim.Optimizer optimizer, IReadOnlyList<Parameter> updated)
        : this(optimizer, updated, 0, batch.StopRequested) => this.batch = batch;

    /// <summary>Creates the step of a custom training loop, whose backward passes have already run.</summary>
    internal TrainingStep(optim.Optimizer optimizer, IReadOnlyList<Parameter> updated, float weight, bool stop)
    {
        Optimizer = optimizer;
        this.updated = updated;
        this.weight = weight;
        StopRequested = stop;
    }

    /// <summary>Creates a view of a step for an inner strategy.</summary>
    private protected TrainingStep(TrainingStep outer)
        : this(outer.Optimizer, outer.updated, outer.weight, outer.StopRequested) => (batch, Position) = (outer.batch, outer.Position);

    /// <summary>The optimizer that updates the parameters.</summary>
    internal optim.Optimizer Optimizer { get; }

    /// <summary>The training progress (epoch, step and sample counts) at this step; null in a custom training loop.</summary>
    public TrainingPosition? Position { get; internal init; }

    /// <summary>True if this rank wants the training to end after this step.</summary>
    public bool StopRequested { get; }

    /// <summary>
    /// The distinct parameters that receive gradients from <see cref="Backward(double)"/>. Unused parameters have no gradient.
    /// </summary>
    public IReadOnlyList<Parameter> Parameters => Owner.Trained;

    /// <summary>
    /// The scale to pass to <see cref="Backward(double)"/> to get the gradient of the mean loss over this rank's samples only.
    /// </summary>
    public double ScaleOfOwn => batch is null || batch.LocalSize == 0 ? 1 : (double)batch.GlobalSize / batch.LocalSize;

    /// <summary>Whether this rank has at least one sample of the step's global batch.</summary>
    public bool HasSamples => batch is null || batch.LocalSize > 0;

    /// <summary>See <see cref="Trainer{TBatch}.MaxGradientNorm"/>.</summary>
    internal double? MaxNorm { get; init; }

    /// <summary>The absolute value to clip each gradient element to; null for no clipping.</summary>
    internal double? MaxValue { get; init; }

    /// <summary>Called with the all-reduced outcome, before anything is updated.</summary>
    internal Action<StepOutcome>? BeforeUpdate { get; init; }

    /// <summary>Called like <see cref="BeforeUpdate"/>. It returns an action to run as soon as the optimizer has stepped.</summary>
    internal Func<StepOutcome, Action>? ObserveUpdate { get; init; }

    /// <summary>Finds layers that bypass their LoRA adapters; null without adapters.</summary>
    internal AdapterProbe? Probe { get; set; }

    /// <summary>Changes the normalized gradients before they are clipped.</summary>
    internal Action? AdjustGradients { get; init; }

    /// <summary>Whether to measure the gradient norm even without clipping.</summary>
    internal bool MeasuresNorm { get; init; }

    /// <summary>The gradient norm before clipping; null if it was neither clipped nor measured.</summary>
    internal double? GradientNorm { get; private set; }

    /// <summary>The GPU of all gradients, if the host must not wait for their norm; otherwise null.</summary>
    internal Device? RunsAheadOf { get; init; }

    /// <summary>Replaces <see cref="GradientNorm"/> if the host has not waited for it. Its reader disposes it.</summary>
    internal Download? UnreadNorm { get; private set; }

    /// <summary>Set by a strategy that reads the loss in its wait for NCCL, just before the parameters change.</summary>
    internal Action? WaitForLoss { get; set; }

    /// <summary>Set by a strategy whose ranks apply one gradient, to distribute Muon's work among them.</summary>
    internal IOrthogonalizer? Orthogonalizer { get; set; }

    /// <summary>Whether the update has begun, so that parameters may have changed.</summary>
    internal virtual bool HasChanged { get; set; }

    /// <summary>The strategy that runs the step.</summary>
    internal Strategy Owner
    {
        get => owner ?? throw new InvalidOperationException("no training step is in progress");
        set => owner = value;
    }

    /// <summary>This rank's local batch; null in a custom training loop.</summary>
    internal StepBatch? Batch => batch;

    /// <summary>The type in which the forward passes of mixed precision run; null without it.</summary>
    internal ScalarType? AutocastType { get => field ?? batch?.Precision?.Type; init; }

    /// <summary>Whether a <see cref="DistributedLoop"/> takes the step, which keeps its ranks in step and weights their losses.</summary>
    internal virtual bool IsOfDistributedLoop => false;

    /// <summary>
    /// Whether the program has already run the backward pass and the update itself, with reduced gradients unless the ranks step locally.
    /// </summary>
    internal virtual bool IsFinished => false;

    /// <summary>Measures this rank's gradient before it is averaged; null if nothing records that.</summary>
    internal virtual LocalGradientNorm? LocalNorm => batch?.LocalNorm;

    /// <summary>The weight of the gradients that <see cref="Backward(double)"/> has left.</summary>
    internal double Weight => batch?.Weight ?? weight;

    /// <summary>This rank's fraction of the global batch. A custom training loop has only its weight to go by.</summary>
    internal double LocalFraction => batch is null ? Math.Min(1, weight) : (double)batch.LocalSize / batch.GlobalSize;

    // A custom training loop does not say how many samples it has, so its local batches count as equal.
    private SampleCounts SampleCounts => batch is null ? new(1, Owner.WorldSize) : new(batch.LocalSize, batch.GlobalSize);

    /// <summary>Whether the gradients are those of a summed loss, and must be divided by <see cref="StepOutcome.Weight"/>.</summary>
    internal bool IsSum => batch?.IsSum ?? true;

    /// <summary>
    /// Returns whether the next step measures the gradient norm for the log. A sharded model's norm would cost a collective.
    /// </summary>
    internal static bool IsNormDue(TrainingPosition position, Strategy strategy) =>
        (position.TotalSteps + 1) % StepsBetweenNorms == 0 && !strategy.ShardsParameters;

    /// <summary>
    /// Runs the forward and backward passes over this rank's samples. The gradients and the returned loss are <paramref name="scale"/>
    /// times this rank's contribution to the global mean. Pass the world size if you then average them across ranks for
    /// <see cref="Update"/>.
    /// </summary>
    public StepOutcome Backward(double scale) => Backward(scale, null);

    /// <inheritdoc cref="Backward(double)"/>
    /// <param name="scale">The factor of the loss.</param>
    /// <param name="beforeLastBackward">Called before the backward pass that completes the gradients, if they can be sent in it.</param>
    /// <param name="passes">The minimum number of passes; see <see cref="Run"/>.</param>
    internal StepOutcome Backward(double scale, Action? beforeLastBackward, int passes = 0)
    {
        // Half-precision gradients are accumulated in float32, and so are complete only after the last pass.
        using var sums = new GradientSums();
        return Run(scale, Accumulate, passes);

        void Accumulate(Tensor loss, bool isLast)
        {
            if (isLast && !sums.HasAny)
            {
                beforeLastBackward?.Invoke();
                loss.backward();
                return;
            }

            using (Owner.NoSync())
            {
                loss.backward();
                sums.AccumulateFrom(Owner.Trained);
            }

            if (isLast) sums.CopyToGradients();
        }
    }

    /// <summary>Runs and measures the passes of a strategy that leaves the local gradients in place until they have ended.</summary>
    internal StepOutcome BackwardMeasured(double scale)
    {
        StepOutcome local = Backward(scale);
        LocalNorm?.Measure(this, local);
        return local;
    }

    /// <summary>
    /// Lets a rank that has no samples, and so skips its own update, take part in the collectives of the other ranks' passes.
    /// </summary>
    internal void JoinOtherPasses()
    {
        Backward(1);
        foreach (Parameter parameter in Owner.Trained) parameter.grad = null;
    }

    /// <summary>The maximum number of micro-batches on any rank.</summary>
    internal int MaxPasses => batch?.MaxMicroBatches(Owner.WorldSize) ?? 0;

    /// <summary>Runs the micro-batches with a backward function that the strategy supplies.</summary>
    /// <param name="scale">The factor of the loss.</param>
    /// <param name="backward">Runs the backward pass from a loss; its second argument is true for the step's last pass.</param>
    /// <param name="passes">The minimum number of passes; extra passes use dummy micro-batches of weight 0.</param>
    internal virtual StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes) => batch is null
        ? new StepOutcome(0, StopRequested, weight)
        : batch.Outcome(batch.RunBackward(scale, backward, passes));

    /// <summary>
    /// Returns whether <paramref name="canStep"/> is true on all ranks that hold partitions of this model replica, so that they skip a step
    /// together. Collective over those ranks.
    /// </summary>
    internal virtual bool CanAllPartitionsStep(bool canStep) => canStep;

    /// <summary>Normalizes the gradients by the loss weight, clips them, and runs the optimizer step.</summary>
    /// <param name="agreed">The outcome that matches the current gradients: averaged across ranks, or this rank's own.</param>
    /// <returns>The given outcome, for <see cref="Strategy.Step(TrainingStep)"/> to return.</returns>
    public StepOutcome Update(StepOutcome agreed)
    {
        Owner.MoveGradientsToMasters();
        agreed = Apply(agreed);
        Owner.CopyMastersToModel();
        return agreed;
    }

    /// <summary>Runs the optimizer step, once the optimizer's parameters have their synchronized gradients.</summary>
    internal virtual StepOutcome Apply(StepOutcome outcome)
    {
        Probe?.Check();
        BeforeUpdate?.Invoke(outcome);
        Action? afterUpdate = ObserveUpdate?.Invoke(outcome);
        StepPhase previousPhase = batch?.Clock?.Enter(StepPhase.Optimizer) ?? default;
        LossScaler? scaler = batch?.Scaler;
        if (Owner.KeepsSparseGradients) PrepareSparseGradients();

        // The gradients are divided by the weight of the global batch, and by the loss scale of float16.
        double batchWeight = IsSum ? outcome.Weight : 1;
        if (IsSum && Owner.UpdatesLocally) batchWeight = Owner.GlobalBatch.EstimateWeight(batchWeight, SampleCounts);
        double divisor = batchWeight * (batch?.LossFactor ?? 1);
        if (!(divisor > 0))
        {
            // No sample has any weight, so there is nothing to update.
            foreach (Parameter parameter in updated) parameter.grad = null;
        }

        // If float16 gradients have overflowed, every rank skips the update.
        double? squaredNorm = scaler is null ? null : Owner.Layout.SquaredGradientNorm(static _ => 1);
        if (scaler is not null) Owner.ConfirmCollectives();
        bool isApplied = scaler is null || scaler.Update(double.IsFinite(squaredNorm!.Value), batchWeight);
        if (isApplied) Optimize(divisor > 0 ? 1 / divisor : 1, squaredNorm);
        afterUpdate?.Invoke();
        batch?.Clock?.Enter(previousPhase);
        return outcome;
    }

    private void PrepareSparseGradients()
    {
        if (AdjustGradients is null && MaxValue is null) DenseGradients.MakeFor(Optimizer, updated);
        else DenseGradients.Make(updated);
    }

    /// <summary>
    /// Clips and updates. The factors of normalization and clipping are collected in <paramref name="scale"/>, so that the gradients are
    /// multiplied only once, during the update.
    /// </summary>
    private void Optimize(double scale, double? squaredNorm)
    {
        double normalization = scale;
        // These two need the normalized gradients themselves.
        if (AdjustGradients is not null || MaxValue is not null)
        {
            Gradients.Scale(updated, scale);
            scale = 1;
            squaredNorm = null;
            AdjustGradients?.Invoke();
            if (MaxValue is { } value) Gradients.Clamp(updated, value);
        }

        if (MaxNorm is not null || MeasuresNorm)
        {
            if (squaredNorm is null && TryClipOnGpu(scale)) return;
            squaredNorm ??= Owner.ShardsParameters ? Owner.Layout.SquaredGradientNorm(static _ => 1) : Gradients.SquaredNorm(updated);
            GradientNorm = scale * Math.Sqrt(squaredNorm.Value);
            if (MaxNorm is not null && Owner.UpdatesLocally)
            {
                // Under local SGD, clip by an estimate of the global batch's norm, as one process would.
                GradientNorm = normalization * Owner.GlobalBatch.EstimateNorm(updated, GradientNorm.Value / normalization, SampleCounts);
            }

            // As in clip_grad_norm_, a NaN norm makes every gradient NaN.
            if (MaxNorm is { } limit) scale *= Math.Min(1, limit / (GradientNorm.Value + NormEpsilon));
        }

        UpdateScaled(scale, normToRead: null);
    }

    private void UpdateScaled(double scale, Tensor? normToRead)
    {
        if (Optimizer is Muon muon)
        {
            Gradients.Scale(updated, scale);
            StepMuon(muon, normToRead);
            return;
        }

        BeginChanges(normToRead);
        FusedOptimizer.Step(Optimizer, updated, scale);
    }

    /// <summary>
    /// Clips and updates without first reading the norm. The host then runs ahead, or reads the norm in a wait for NCCL that it needs for
    /// the loss or for Muon's exchange. Returns false, without a change, in all other cases.
    /// </summary>
    private bool TryClipOnGpu(double scale)
    {
        Device? gpu = RunsAheadOf ?? (Optimizer is Muon || WaitForLoss is not null ? Orthogonalizer?.NcclDevice : null);
        using Tensor? norm = gpu is null ? null : EnqueueSquaredNorm(gpu)?.sqrt_().mul_(scale);
        if (norm is null) return false;
        if (RunsAheadOf is not null) UnreadNorm = new Download(norm);
        using Tensor? factor = MaxNorm is { } limit ? norm.add(NormEpsilon).reciprocal_().mul_(limit).clamp_max_(1.0).mul_(scale) : null;
        Tensor? normToRead = UnreadNorm is null ? norm : null;
        if (factor is null) UpdateScaled(scale, normToRead);
        else UpdateScaled(factor, normToRead);
        return true;
    }

    private void UpdateScaled(Tensor factor, Tensor? normToRead)
    {
        // Only Skein's own kernel multiplies as it updates. LibTorch's divide, which rounds differently than on the CPU.
        if (Optimizer is Muon || RoundedWeights.ToUpdate is null)
        {
            Gradients.Scale(updated, factor);
            UpdateScaled(1, normToRead);
            return;
        }

        // A NaN factor would skip the update. The NaN gradients must reach the weights instead, as on the CPU, which ends the fit.
        using Tensor narrow = factor.to(float32).nan_to_num_(nan: 1);
        BeginChanges(normToRead);
        FusedOptimizer.Step(Optimizer, updated, narrow);
    }

    private Tensor? EnqueueSquaredNorm(Device gpu) => Owner.ShardsParameters
        ? Owner.Layout.EnqueueSquaredGradientNorm(static _ => 1, gpu)
        : Gradients.SquaredNormOnDevice(updated.Select(static parameter => (parameter.grad, 1.0)), gpu);

    private void StepMuon(Muon muon, Tensor? normToRead)
    {
        bool trainsInBFloat16 = batch?.Precision?.Type == bfloat16 || Owner.Trained.Any(static parameter => parameter.dtype == bfloat16);
        muon.StepWith(Orthogonalizer, () => BeginChanges(normToRead), trainsInBFloat16);
    }

    // Waits for NCCL before the first change. The loss and the norm follow the collectives, so the host waits only once for all of them.
    private void BeginChanges(Tensor? normToRead)
    {
        WaitForLoss?.Invoke();
        if (normToRead is not null) GradientNorm = normToRead.ReadNumber();
        Owner.ConfirmCollectives();
        HasChanged = true;
    }
}
