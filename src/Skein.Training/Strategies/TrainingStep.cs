using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using Skein.Training.Telemetry;
using TorchSharp;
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

    // The norm takes a pass over all gradients, and on a GPU a wait for it.
    private const int StepsBetweenNorms = 100;

    private readonly StepBatch? batch;
    private readonly IReadOnlyList<Parameter> updated;
    private readonly float weight;
    private Strategy? owner;

    /// <summary>A step of a trainer, which runs the batch.</summary>
    internal TrainingStep(StepBatch batch, optim.Optimizer optimizer, IReadOnlyList<Parameter> updated)
        : this(optimizer, updated, 0, batch.StopRequested) => this.batch = batch;

    /// <summary>A step of a loop of one's own, whose backward passes are done.</summary>
    internal TrainingStep(optim.Optimizer optimizer, IReadOnlyList<Parameter> updated, float weight, bool stop)
    {
        Optimizer = optimizer;
        this.updated = updated;
        this.weight = weight;
        StopRequested = stop;
    }

    /// <summary>The same step for a strategy inside of another one.</summary>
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

    /// <summary>The largest absolute value of an element of the gradient.</summary>
    internal double? MaxValue { get; init; }

    /// <summary>Looks at what the ranks have agreed on, before anything is updated.</summary>
    internal Action<StepOutcome>? BeforeUpdate { get; init; }

    /// <summary>Finds layers that bypass their LoRA adapters; null without adapters.</summary>
    internal AdapterProbe? Probe { get; set; }

    /// <summary>Changes the normalized gradients before they are clipped.</summary>
    internal Action? AdjustGradients { get; init; }

    /// <summary>True if the norm is to be known even where nothing is clipped.</summary>
    internal bool MeasuresNorm { get; init; }

    /// <summary>The norm before it was clipped; null where it is neither clipped nor measured.</summary>
    internal double? GradientNorm { get; private set; }

    /// <summary>Set by a strategy whose ranks apply one gradient, to divide Muon's work among them.</summary>
    internal IOrthogonalizer? Orthogonalizer { get; set; }

    /// <summary>True if parameters may have changed.</summary>
    internal virtual bool HasChanged { get; set; }

    /// <summary>The strategy that makes the step.</summary>
    internal Strategy Owner
    {
        get => owner ?? throw new InvalidOperationException("no training step is in progress");
        set => owner = value;
    }

    /// <summary>The trainer's share of the global batch; null in a loop of one's own.</summary>
    internal StepBatch? Batch => batch;

    /// <summary>Measures this rank's gradient before it is averaged; null if nothing records that.</summary>
    internal virtual LocalGradientNorm? LocalNorm => batch?.LocalNorm;

    /// <summary>The weight of the gradients that <see cref="Backward(double)"/> has left.</summary>
    internal double Weight => batch?.Weight ?? weight;

    /// <summary>The part of the global batch that this rank has, where that is known.</summary>
    internal double LocalFraction => batch is null ? Math.Min(1, weight) : (double)batch.LocalSize / batch.GlobalSize;

    // A custom training loop does not say how many samples it has, so its shares count as equal.
    private BatchShare BatchSizes => batch is null ? new(1, Owner.WorldSize) : new(batch.LocalSize, batch.GlobalSize);

    /// <summary>True if gradients are those of a sum, and <see cref="StepOutcome.Weight"/> is what to divide them by.</summary>
    internal bool IsSum => batch?.IsSum ?? true;

    /// <summary>Returns whether the next step measures its norm unasked. That of a sharded model would take a collective.</summary>
    internal static bool IsNormDue(TrainingPosition position, Strategy strategy) =>
        (position.TotalSteps + 1) % StepsBetweenNorms == 0 && !strategy.ShardsParameters;

    /// <summary>
    /// Runs the forward and backward passes over this rank's samples. The gradients and the returned loss are <paramref name="scale"/>
    /// times this rank's contribution to the global mean. Pass the world size if you then average them across ranks for
    /// <see cref="Update"/>.
    /// </summary>
    public StepOutcome Backward(double scale) => Backward(scale, null);

    /// <inheritdoc cref="Backward(double)"/>
    /// <param name="scale">Of the loss.</param>
    /// <param name="beforeLastBackward">Told before the only backward pass that leaves whole gradients behind, which may be sent during it.</param>
    /// <param name="passes">As of <see cref="Run"/>.</param>
    internal StepOutcome Backward(double scale, Action? beforeLastBackward, int passes = 0)
    {
        using var sums = new GradientSums();
        return Run(scale, Accumulate, passes);

        void Accumulate(Tensor loss, bool last)
        {
            if (last && !sums.HasAny)
            {
                beforeLastBackward?.Invoke();
                loss.backward();
                return;
            }

            using (Owner.NoSync())
            {
                loss.backward();
                sums.Take(Owner.Trained);
            }

            if (last) sums.Give();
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

    /// <summary>The number of micro-batches on the rank that has the most.</summary>
    internal int MaxPasses => batch?.MaxMicroBatches(Owner.WorldSize) ?? 0;

    /// <summary>Runs the micro-batches, with a backward pass of the strategy's own.</summary>
    /// <param name="scale">Of the loss.</param>
    /// <param name="backward">Runs the backward pass from a loss; told whether it is this step's last.</param>
    /// <param name="passes">At least as many passes, those beyond the micro-batches over what counts nothing.</param>
    internal virtual StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes) => batch is null
        ? new StepOutcome(0, StopRequested, weight)
        : batch.Outcome(batch.RunBackward(scale, backward, passes));

    /// <summary>
    /// Tells whether all ranks that hold parts of the same copy of the model can make the step, asked by one that may have to leave it out.
    /// Collective over these.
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

    /// <summary>Updates what the optimizer has, once its gradients are there.</summary>
    internal virtual StepOutcome Apply(StepOutcome outcome)
    {
        Probe?.Check();
        BeforeUpdate?.Invoke(outcome);
        StepPhase before = batch?.Clock?.Enter(StepPhase.Optimizer) ?? default;
        LossScaler? scaler = batch?.Scaler;
        if (Owner.KeepsSparseGradients) PrepareSparseGradients();
        double batchWeight = IsSum ? outcome.Weight : 1;
        if (IsSum && Owner.UpdatesLocally) batchWeight = Owner.GlobalBatch.EstimateWeight(batchWeight, BatchSizes);
        double divisor = batchWeight * (batch?.LossFactor ?? 1);
        if (!(divisor > 0))
        {
            foreach (Parameter parameter in updated) parameter.grad = null;
        }

        // If float16 gradients have overflowed, every rank skips the update.
        double? squaredNorm = scaler is null ? null : Owner.Layout.SquaredGradientNorm(static _ => 1);
        if (scaler is not null) Owner.ConfirmCollectives();
        bool isApplied = scaler is null || scaler.Update(double.IsFinite(squaredNorm!.Value), batchWeight);
        if (isApplied) Optimize(divisor > 0 ? 1 / divisor : 1, squaredNorm);
        batch?.Clock?.Enter(before);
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
        if (AdjustGradients is not null || MaxValue is not null)
        {
            Gradients.Scale(updated, scale);
            (scale, squaredNorm) = (1, null);
            AdjustGradients?.Invoke();
            if (MaxValue is { } value) Gradients.Clamp(updated, value);
        }

        if (MaxNorm is not null || MeasuresNorm)
        {
            if (squaredNorm is null && TryStepMuonWithOneWait(scale)) return;
            squaredNorm ??= Owner.ShardsParameters ? Owner.Layout.SquaredGradientNorm(static _ => 1) : Gradients.SquaredNorm(updated);
            GradientNorm = scale * Math.Sqrt(squaredNorm.Value);
            if (MaxNorm is not null && Owner.UpdatesLocally)
            {
                GradientNorm = normalization * Owner.GlobalBatch.EstimateNorm(updated, GradientNorm.Value / normalization, BatchSizes);
            }

            // As in clip_grad_norm_, a NaN norm makes every gradient NaN.
            if (MaxNorm is { } limit) scale *= Math.Min(1, limit / (GradientNorm.Value + NormEpsilon));
        }

        if (Optimizer is Muon muon)
        {
            Gradients.Scale(updated, scale);
            StepMuon(muon, BeginChanges);
            return;
        }

        BeginChanges();
        FusedOptimizer.Step(Optimizer, updated, scale);
    }

    /// <summary>
    /// The host must wait for Muon's exchange through NCCL before the update. Clipping on the GPU lets it read the norm in the same wait.
    /// </summary>
    private bool TryStepMuonWithOneWait(double scale)
    {
        if (Optimizer is not Muon muon || Orthogonalizer?.NcclDevice is not { } gpu) return false;
        using DisposeScope scope = NewDisposeScope();
        Tensor? squaredNorm = Owner.Layout.EnqueueSquaredGradientNorm(static _ => 1, gpu);
        if (squaredNorm is null) return false;
        Tensor norm = squaredNorm.sqrt().mul_(scale);
        if (MaxNorm is { } limit) Gradients.Scale(updated, norm.add(NormEpsilon).reciprocal_().mul_(limit).clamp_max_(1.0).mul_(scale));
        else Gradients.Scale(updated, scale);
        StepMuon(muon, () =>
        {
            GradientNorm = norm.ReadNumber();
            BeginChanges();
        });
        return true;
    }

    private void StepMuon(Muon muon, Action beforeUpdate)
    {
        bool trainsInBFloat16 = batch?.Precision?.Type == bfloat16 || Owner.Trained.Any(static parameter => parameter.dtype == bfloat16);
        muon.StepWith(Orthogonalizer, beforeUpdate, trainsInBFloat16);
    }

    // After the norm: if that was read, the collectives have ended, and the host need not wait again.
    private void BeginChanges()
    {
        Owner.ConfirmCollectives();
        HasChanged = true;
    }
}
