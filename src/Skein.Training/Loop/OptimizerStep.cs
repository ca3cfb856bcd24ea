using System.Diagnostics.CodeAnalysis;
using Skein.Training.Data;
using Skein.Training.Kernels.Products;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Reports;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// One optimization step: forward pass, backward pass, gradient clipping and update. <see cref="Trainer{TBatch}"/> runs it for every
/// batch. A federated client runs it directly, for its many short local fits: it then runs on the calling thread, and does not
/// communicate, save checkpoints or record telemetry. Not thread-safe.
/// </summary>
/// <typeparam name="TBatch">The batch type, which is passed to the loss function.</typeparam>
[SuppressMessage("Design", "CA1001", Justification = "The given batch and a strategy without master weights hold no resources.")]
internal sealed class OptimizerStep<TBatch>
{
    private readonly Strategy strategy;
    private readonly IReadOnlyList<Parameter> optimized;
    private readonly GivenBatch<TBatch> given = new();
    private Action<StepOutcome>? checkBeforeUpdate;
    private bool hasRun;

    /// <summary>Creates a step for a model in this process. The caller keeps ownership of both, and sets the training mode.</summary>
    /// <param name="model">The model; its trainable parameters must not change afterwards.</param>
    /// <param name="optimizer">An optimizer over the model's parameters.</param>
    /// <param name="loss">Runs the model on a batch, and returns the mean loss over its samples.</param>
    public OptimizerStep(nn.Module model, optim.Optimizer optimizer, Func<TBatch, Tensor> loss)
    {
        strategy = new SingleProcess();
        strategy.Attach(model);
        (Optimizer, optimized) = (optimizer, strategy.Trained);
        Batch = new StepBatch<TBatch>(new OneTermObjective<TBatch>(loss, null)) { Trained = optimized };
    }

    public OptimizerStep(Strategy strategy, optim.Optimizer optimizer, IReadOnlyList<Parameter> optimized, StepBatch<TBatch> batch) =>
        (this.strategy, Optimizer, this.optimized, Batch) = (strategy, optimizer, optimized, batch);

    /// <summary>The optimizer. Replace it with a new one over the same parameters to reset its state.</summary>
    public optim.Optimizer Optimizer { get; set; }

    /// <summary>
    /// Called after the backward pass, before clipping and the update. It may change the parameters' gradients, for example to add a
    /// proximal term. Unused parameters have no gradient. Default null.
    /// </summary>
    public Action? AdjustGradients { get; set; }

    /// <inheritdoc cref="Trainer{TBatch}.MaxGradientNorm"/>
    public double? MaxGradientNorm { get; set; }

    /// <inheritdoc cref="Trainer{TBatch}.MaxGradientValue"/>
    public double? MaxGradientValue { get; set; }

    public StepBatch<TBatch> Batch { get; }

    /// <summary>The errors that hooks record during a backward pass, where they must not throw.</summary>
    public BackwardFailure[] Failures { get; init; } = [];

    /// <summary>Called after the ranks have reduced the step's gradients and loss, just before the parameters change.</summary>
    public Action? BeforeUpdate { get; init; }

    /// <summary>Routes matrix products to oneDNN during each step; null to leave them to MKL.</summary>
    public OneDnnMatmul.Switch? OneDnn { get; init; }

    /// <summary>Chooses the library for the matrix products of a program's own model; or null.</summary>
    public ProductWatch? Products { get; init; }

    /// <summary>Whether each step enables <see cref="FusedOperator"/>.</summary>
    public bool FusesOperators { get; init; }

    /// <summary>The bfloat16 copies of the weights, which the caller owns; or null.</summary>
    public RoundedWeights? RoundedWeights { get; init; }

    /// <summary>The last step's gradient norm before clipping, if it was measured.</summary>
    public double? GradientNorm { get; private set; }

    /// <summary>The GPU on which the steps after the first leave their loss and gradient norm; null if each step reads them.</summary>
    public Device? RunsAheadOf { get; init; }

    /// <summary>
    /// Waits for the numbers that the last step has left on the GPU, and must be called once. Null if its outcome has the loss.
    /// </summary>
    public Func<StepNumbers>? ReadNumbers { get; private set; }

    /// <summary>Trains on one batch. Tensors that the loss function creates are disposed; the batch is not.</summary>
    /// <returns>The mean loss before the update.</returns>
    public float Run(TBatch batch)
    {
        given.Batch = batch;
        Batch.MoveTo(given);
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        return Run(default(TrainingPosition)).Loss;
    }

    /// <summary>Trains on the current samples of <see cref="Batch"/>. Collective.</summary>
    public StepOutcome Run(TrainingPosition position)
    {
        Batch.Anomalies?.Begin(position.TotalSteps + 1);
        // Like zero_grad(set_to_none=True): the backward pass then assigns its gradients instead of adding them to zeros.
        foreach (Parameter parameter in Batch.Trained) parameter.grad = null;
        // A loss that is wrong from the start is refused before it changes the model.
        Device? gpu = hasRun ? RunsAheadOf : null;
        hasRun = true;
        Batch.LeavesLossesUnread = gpu is not null;
        var step = new TrainingStep(Batch, Optimizer, optimized)
        {
            RunsAheadOf = gpu,
            Position = position,
            MaxNorm = MaxGradientNorm,
            MaxValue = MaxGradientValue,
            MeasuresNorm = TrainingStep.IsNormDue(position, strategy),
            BeforeUpdate = checkBeforeUpdate ??= CheckBeforeUpdate,
            AdjustGradients = AdjustGradients,
        };
        using OneDnnMatmul.Scope? products = OneDnn?.TurnOn();
        using ProductWatch.Scope? watched = Products?.Begin();
        using FusedOperator.Scope? fused = FusesOperators ? FusedOperator.Enable() : null;
        using RoundedWeights.Step? rounded = RoundedWeights?.BeginStep();
        Batch.BeginStep(strategy);
        StepOutcome outcome = strategy.Run(step);
        foreach (BackwardFailure failure in Failures) failure.ThrowIfAny();
        GradientNorm = step.GradientNorm;
        ReadNumbers = gpu is null ? null : DeferNumbers(step, outcome);
        return Normalize(outcome);
    }

    private Func<StepNumbers> DeferNumbers(TrainingStep step, StepOutcome outcome)
    {
        StepLosses detached = Batch.DetachLosses();
        return () =>
        {
            using StepLosses losses = detached;
            using Download? norm = step.UnreadNorm;
            StepOutcome complete = outcome with { Loss = (float)(outcome.Loss + losses.Read()) };
            return new(Normalize(complete).Loss, norm?.Read()[0] ?? step.GradientNorm, losses.Mean, losses.AreFinite);
        };
    }

    private StepOutcome Normalize(StepOutcome outcome)
    {
        // A summed loss becomes a mean. For a mean loss, the weight only says whether the step had samples.
        if (Batch.IsSum) return outcome with { Loss = outcome.Weight > 0 ? outcome.Loss / outcome.Weight : 0 };
        return outcome with { Weight = outcome.Weight > 0 ? 1 : 0 };
    }

    private void CheckBeforeUpdate(StepOutcome reduced)
    {
        foreach (BackwardFailure failure in Failures) failure.ThrowIfAny();
        if (!float.IsFinite(reduced.Loss)) strategy.Layout.ExplainNonFinite(() => Batch.HasFiniteLoss(strategy));
        BeforeUpdate?.Invoke();
    }
}
