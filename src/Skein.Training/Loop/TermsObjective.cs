using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A loss of several terms. One gradient cannot be divided by several weights afterwards, so each step finds the terms' weights before its
/// first backward pass. The strategy then sees an ordinary mean loss.
/// </summary>
internal sealed class TermsObjective<TBatch>(nn.Module model, Func<TBatch, LossTerms> loss) : BatchObjective<TBatch>
{
    private Strategy strategy = null!;
    private StepBatch<TBatch> step = null!;
    private double[]? weights;

    public override bool IsSum => false;

    // Ranks that step independently divide by their local weights.
    private bool IsGlobal => strategy.WorldSize > 1 && !strategy.HasLocalParameters;

    public override void BeginStep(Strategy strategy, StepBatch<TBatch> step)
    {
        this.strategy = strategy;
        this.step = step;
        weights = null;
        if (IsGlobal && !strategy.StepsInLockstep && strategy is not AutoStrategy)
        {
            throw new NotSupportedException(
                $"the ranks of {strategy.GetType().Name} cannot add up the weights of {nameof(LossTerms)} in every step: use "
                + $"{nameof(DataParallel)} or {nameof(ShardedDataParallel)}, or return one {nameof(LossSum)}");
        }

        if (IsGlobal) step.Collectives.AreCalled = true;
        if (step.CountPasses() > 1) weights = AddUpOverRanks(CountInAdvance());
    }

    public override LossTerm Run(TBatch batch)
    {
        LossTerms terms = Compute(batch);
        weights ??= AddUpOverRanks(WeightsOf(terms));
        CheckCount(terms, weights);
        // The step multiplies a mean loss by the micro-batch's share of the samples.
        double scale = (double)(IsGlobal ? step.GlobalSize : step.LocalSize) / step.SizeOf(step.AtWork);
        IEnumerable<Tensor> parts = terms.All.Zip(
            weights, (term, weight) => LossTerm.Wide(term.Loss.Sum) * (weight > 0 ? scale * term.Factor / weight : 0));
        return LossTerm.Of(parts.Aggregate(static (sum, part) => sum + part));
    }

    public override void Measure(Strategy strategy, TBatch batch, int samples, EvaluationTotals totals) =>
        totals.Add(Compute(batch), samples);

    private static void CheckCount(LossTerms terms, double[] expected)
    {
        if (terms.All.Count == expected.Length) return;
        throw new InvalidOperationException(
            $"the loss has {terms.All.Count} terms in one micro-batch and {expected.Length} in another: add every term to every batch, "
            + "with the weight 0 where it has no labels");
    }

    private LossTerms Compute(TBatch batch)
    {
        LossTerms terms = loss(batch);
        return terms.All.Count > 0 ? terms : throw new InvalidOperationException($"the loss has no term: call {nameof(LossTerms.Add)}");
    }

    private double[] WeightsOf(LossTerms terms) =>
        [.. terms.All.Select(term => step.AtWork < step.MicroBatches ? LossTerm.Of(term.Loss).Weight!.Value : 0)];

    private double[] AddUpOverRanks(double[] own)
    {
        if (IsGlobal) strategy.Sum(own);
        return own;
    }

    /// <summary>Runs all micro-batches for their weights. The passes that follow find the same buffers and random numbers.</summary>
    private double[] CountInAdvance()
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        (Tensor Buffer, Tensor Value)[] buffers =
            [.. model.buffers().Where(static buffer => !buffer.is_sparse).Select(static buffer => (buffer, buffer.clone()))];
        Tensor generator = random.get_rng_state();
        // As the step will, in case the labels are masked at random on a GPU.
        if (strategy.Trained is [var first, ..]) DeviceGenerator.Reseed(first);
        try
        {
            double[] sums = [];
            for (int index = 0; index < step.CountPasses(); index++) sums = AddWeights(index, sums);
            return sums;
        }
        finally
        {
            DeviceGenerator.RestoreAll(generator);
            foreach ((Tensor buffer, Tensor value) in buffers) RepeatedElements.Overwrite(buffer, value);
        }
    }

    private double[] AddWeights(int index, double[] sums)
    {
        using DisposeScope scope = NewDisposeScope();
        using PassCollectives.Scope pass = step.BeginPass(index);
        using Autocast? precision = step.BeginForward();
        LossTerms terms = Compute(step.Read(index));
        if (index == 0) return WeightsOf(terms);
        CheckCount(terms, sums);
        return [.. WeightsOf(terms).Zip(sums, static (weight, sum) => weight + sum)];
    }
}
