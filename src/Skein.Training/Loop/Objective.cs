using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The objective that a trainer minimizes: a function that runs the model on a batch and gives its loss.</summary>
internal abstract class Objective<TBatch>
{
    /// <summary>True if losses come with a weight.</summary>
    public abstract bool IsSum { get; }

    /// <summary>True if whoever runs the model is to offer it the labels, through <see cref="ChunkedCrossEntropy"/>.</summary>
    public virtual bool OffersLabels => false;

    /// <summary>Takes over how <paramref name="strategy"/> wants the loss computed. Before each fit or evaluation.</summary>
    public abstract void Begin(Strategy strategy);

    /// <summary>Called before the passes of each training step. Collective.</summary>
    public virtual void BeginStep(Strategy strategy, StepBatch<TBatch> step) { }

    /// <summary>Runs the model, and gives its loss with a graph.</summary>
    public abstract LossTerm Run(TBatch batch);

    /// <summary>
    /// Runs the model, and adds what the first <paramref name="samples"/> of the batch give to <paramref name="totals"/>. 0 where others
    /// only need this rank in their pass.
    /// </summary>
    public abstract void Measure(Strategy strategy, TBatch batch, int samples, EvaluationTotals totals);

    /// <summary>The two parts of a batch, for a strategy that runs the model itself.</summary>
    public abstract (Tensor Features, Tensor Labels) Split(TBatch batch);

    /// <summary>The loss of outputs that such a strategy has computed.</summary>
    public abstract LossTerm ComputeLoss(Tensor output, Tensor labels);
}

/// <summary>A loss that is computed of the whole batch, by a function that calls the model.</summary>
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

/// <summary>Such a loss of one term: a mean, or a sum with its weight. One of the two functions is null.</summary>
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
