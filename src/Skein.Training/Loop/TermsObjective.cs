using Skein.Training.Losses;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// An objective with several terms, each of which is a sum with its own weight, such as its number of labels: loss = Σ factor · sum /
/// weight, where the sums and weights cover the global batch.
/// </summary>
/// <remarks>
/// A single gradient cannot be divided by several weights after the backward pass. So each step all-reduces the terms' weights before its
/// first backward pass, which takes extra forward passes if there are several micro-batches. The strategy then sees an ordinary mean loss.
/// </remarks>
internal sealed class TermsObjective<TBatch>(nn.Module model, Func<TBatch, LossTerms> loss) : BatchObjective<TBatch>
{
    private Strategy strategy = null!;
    private StepBatch<TBatch> step = null!;

    // Each term's total weight in the current step; null until it is known.
    private Dictionary<string, double>? weights;

    // The terms that any rank has had in this fit, in the same order on all ranks.
    private string[] names = [];

    public override bool IsSum => false;

    // Whether the weights are summed over the ranks. Ranks that step independently estimate the global weights instead.
    private bool IsGlobal => strategy.WorldSize > 1 && !strategy.HasLocalParameters;

    public override void Begin(Strategy strategy)
    {
        base.Begin(strategy);
        names = [];
    }

    public override void BeginStep(Strategy strategy, StepBatch<TBatch> step)
    {
        this.strategy = strategy;
        this.step = step;
        weights = null;
        if (IsGlobal && !strategy.Traits.StepsInLockstep && !strategy.Traits.ChoosesMethod)
        {
            throw new NotSupportedException(
                $"the ranks of {strategy.GetType().Name} cannot add up the weights of {nameof(LossTerms)} in every step: use "
                + $"{nameof(DataParallel)} or {nameof(ShardedDataParallel)}, or return one {nameof(LossSum)}");
        }

        if (IsGlobal) step.Collectives.AreCalled = true;
        if (step.CountPasses() > 1) weights = AllReduceWeights(MeasureWeights());
    }

    /// <summary>Returns one micro-batch's loss: the sum of its terms, each divided by that term's weight in the entire step.</summary>
    public override LossTerm Run(TBatch batch)
    {
        LossTerms terms = Compute(batch);
        weights ??= AllReduceWeights(AddWeights(terms, []));
        // The step multiplies a mean loss by the micro-batch's fraction of the samples. This scale cancels that factor.
        double scale = (double)(IsGlobal ? step.GlobalSize : step.LocalSize) / step.SizeOf(step.CurrentMicroBatch);
        IEnumerable<Tensor> parts = terms.All.Select(term =>
        {
            double weight = FindWeight(term.Name);
            return LossTerm.Wide(term.Loss.Sum) * (weight > 0 ? scale * term.Factor / weight : 0);
        });
        return LossTerm.Of(parts.Aggregate(static (sum, part) => sum + part));
    }

    public override void Measure(Strategy strategy, TBatch batch, int samples, EvaluationTotals totals) =>
        totals.Add(Compute(batch), samples);

    private double FindWeight(string name) => weights!.TryGetValue(name, out double weight)
        ? weight
        : throw new InvalidOperationException(
            $"the loss lacked the term '{name}' when it first ran on this micro-batch: add the same terms whenever the batch is the same");

    private LossTerms Compute(TBatch batch)
    {
        LossTerms terms = loss(batch);
        if (terms.All.Count > 0) return terms;
        throw new InvalidOperationException(
            $"the loss has no term: call {nameof(LossTerms.Add)} for every batch, with the weight 0 if it has no labels");
    }

    private Dictionary<string, double> AddWeights(LossTerms terms, Dictionary<string, double> sums)
    {
        bool isDummy = step.CurrentMicroBatch >= step.MicroBatches;
        foreach ((string name, LossSum sum, _) in terms.All)
        {
            sums[name] = sums.GetValueOrDefault(name) + (isDummy ? 0 : LossTerm.Of(sum).Weight!.Value);
        }

        return sums;
    }

    // Most steps need one all-reduce. Its last slot counts the ranks that have a new term, in which case the names are exchanged first.
    private Dictionary<string, double> AllReduceWeights(Dictionary<string, double> local)
    {
        if (strategy.UpdatesLocally) strategy.GlobalBatch.EstimateTermWeights(local, new(step.LocalSize, step.GlobalSize));
        if (!IsGlobal) return local;
        double[] sums = [.. names.Select(name => local.GetValueOrDefault(name)), local.Keys.All(names.Contains) ? 0 : 1];
        strategy.Sum(sums);
        if (sums[^1] == 0) return names.Zip(sums).ToDictionary();
        names = TermNames.AllGather(strategy, names.Union(local.Keys));
        return AllReduceWeights(local);
    }

    /// <summary>
    /// Runs the forward pass of every micro-batch to find the weights. It then restores the buffers and the random generator, so that the
    /// training passes are unaffected.
    /// </summary>
    private Dictionary<string, double> MeasureWeights()
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        (Tensor Buffer, Tensor Value)[] buffers =
            [.. model.buffers().Where(static buffer => !buffer.is_sparse).Select(static buffer => (buffer, buffer.clone()))];
        Tensor generator = random.get_rng_state();
        // The step reseeds the GPU's generator in the same way, which matters if the labels are masked at random.
        if (strategy.Trained is [var first, ..]) DeviceGenerator.Reseed(first);
        try
        {
            Dictionary<string, double> sums = [];
            for (int index = 0; index < step.CountPasses(); index++) MeasurePassWeights(index, sums);
            return sums;
        }
        finally
        {
            DeviceGenerator.RestoreAll(generator);
            foreach ((Tensor buffer, Tensor value) in buffers) RepeatedElements.Overwrite(buffer, value);
        }
    }

    private void MeasurePassWeights(int index, Dictionary<string, double> sums)
    {
        using DisposeScope scope = NewDisposeScope();
        using PassCollectives.Scope pass = step.BeginPass(index);
        using Autocast? precision = step.BeginForward();
        AddWeights(Compute(step.Read(index)), sums);
    }
}
