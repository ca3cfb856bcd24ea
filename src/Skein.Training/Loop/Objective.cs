using Skein.Training.Losses;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>The objective that a trainer minimizes: runs the model on a batch and returns the loss.</summary>
internal abstract class Objective<TBatch>
{
    /// <summary>Whether the loss is a sum with a weight, such as a token count, rather than a mean over the samples.</summary>
    public abstract bool IsSum { get; }

    /// <summary>
    /// Whether the model must get the labels before its forward pass, so that it can use <see cref="ChunkedCrossEntropy"/>.
    /// </summary>
    public virtual bool OffersLabels => false;

    /// <summary>Adapts the loss to <paramref name="strategy"/>. Called before each fit or evaluation.</summary>
    public abstract void Begin(Strategy strategy);

    /// <summary>Called before the passes of each training step. Collective.</summary>
    public virtual void BeginStep(Strategy strategy, StepBatch<TBatch> step) { }

    /// <summary>Runs the forward pass, and returns the loss with its autograd graph.</summary>
    public abstract LossTerm Run(TBatch batch);

    /// <summary>
    /// Evaluates a batch, and adds the results of its <paramref name="samples"/> samples to <paramref name="totals"/>. With 0 samples, the
    /// batch is a dummy that only lets this rank join the collectives of the other ranks.
    /// </summary>
    public abstract void Measure(Strategy strategy, TBatch batch, int samples, EvaluationTotals totals);

    /// <summary>Splits a batch into features and labels, for a strategy that runs the model itself, such as a pipeline.</summary>
    public abstract (Tensor Features, Tensor Labels) Split(TBatch batch);

    /// <summary>Returns the loss of outputs that such a strategy has computed.</summary>
    public abstract LossTerm ComputeLoss(Tensor output, Tensor labels);
}

/// <summary>An objective whose loss function receives the entire batch, and calls the model itself.</summary>
internal abstract class BatchObjective<TBatch> : Objective<TBatch>
{
    public override void Begin(Strategy strategy)
    {
        if (!strategy.Layout.RunsModel) return;
        throw new NotSupportedException(
            $"{strategy.GetType().Name} runs the model itself, so it cannot use a loss function that also runs the model: use the "
            + $"non-generic {nameof(Trainer)}, whose loss takes the model's outputs and the labels");
    }

    public override (Tensor Features, Tensor Labels) Split(TBatch batch) => throw new NotSupportedException();

    public override LossTerm ComputeLoss(Tensor output, Tensor labels) => throw new NotSupportedException();
}

/// <summary>A batch objective with one term: a mean, or a sum with its weight. Exactly one of the two functions is null.</summary>
internal sealed class OneTermObjective<TBatch>(Func<TBatch, Tensor>? mean, Func<TBatch, LossSum>? sum) : BatchObjective<TBatch>
{
    public override bool IsSum => sum is not null;

    public override LossTerm Run(TBatch batch) => mean is not null ? LossTerm.Of(mean(batch)) : LossTerm.Of(sum!(batch));

    public override void Measure(Strategy strategy, TBatch batch, int samples, EvaluationTotals totals)
    {
        if (mean is not null)
        {
            double value = mean(batch).ReadNumber();
            if (samples > 0) totals.Add(value * samples, samples, samples);
        }
        else
        {
            LossSum loss = sum!(batch);
            if (samples > 0) totals.Add(loss, samples);
        }
    }
}
