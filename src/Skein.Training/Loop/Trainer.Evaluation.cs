using Skein.Training.Data;
using Skein.Training.Telemetry;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The evaluation.</content>
public partial class Trainer<TBatch>
{
    // A model's parameters may all be elsewhere.
    private Device ModelDevice => model.parameters().FirstOrDefault()?.device ?? CPU;

    private int OwnBatchSize => Math.Max(1, BatchSize / Strategy.WorldSize);

    private EvaluationReport Evaluate(Dataset<TBatch> data, CancellationToken cancellationToken)
    {
        PrepareToMeasure(data);
        return Measure(data, cancellationToken) ?? throw Canceled("the evaluation", cancellationToken);
    }

    private void PrepareToMeasure<TInput>(Dataset<TInput> data)
    {
        Attach();
        TrainingAgreement.Check(Strategy, data, ("the batch size", BatchSize));
        if (restoring is not null) PrepareOptimizer();
        ApplyRestored();
    }

    /// <summary>Measures the attached model; null if any rank was cancelled.</summary>
    private EvaluationReport? Measure(Dataset<TBatch> data, CancellationToken cancellationToken)
    {
        Strategy.SynchronizeBuffers();
        using var modes = TrainingModes.Evaluate(model);
        using var noGradient = no_grad();
        objective.Begin(Strategy);
        Device device = ModelDevice;
        int[] counts = CountsOfRanks(data);
        DistributedSampler sampler = data.IsOfThisRank
            ? new DistributedSampler(data.Count, OwnBatchSize, 0, 1, shuffle: false)
            : new DistributedSampler(data.Count, BatchSize, Strategy.Rank, Strategy.WorldSize, shuffle: false);
        var totals = new EvaluationTotals();
        foreach (SharedSamples<TBatch> step in ReadAhead.Of(Steps(), data.IsInMemory ? 0 : StepsAhead))
        {
            // Where a forward pass needs other ranks, they would wait for this one.
            if (cancellationToken.IsCancellationRequested && !Strategy.Layout.ForwardIsCollective) break;
            Measure(step, totals);
        }

        // A rank that was cancelled says so here, or the others would wait for it.
        bool isCancelled = cancellationToken.IsCancellationRequested;
        totals.AddUp(Strategy, ref isCancelled);
        if (isCancelled) return null;
        if (totals.Samples < counts.Sum())
        {
            throw new InvalidOperationException(
                $"the evaluation covers {(long)totals.Samples} of {counts.Sum()} samples, because another rank failed or left " +
                "during it: evaluate again");
        }

        if (!totals.IsFinite) Strategy.Layout.ExplainNonFinite(IsFinite);
        EvaluationReport report = totals.Report();
        TrainingInstruments.Record(report);
        return report;

        // Ranks that have fewer samples of their own go on with passes that count nothing, where others need them.
        IEnumerable<SharedSamples<TBatch>> Steps() => Enumerable.Range(0, sampler.BatchesPerEpoch)
            .Select(sampler.Share)
            .Concat(Enumerable.Repeat(
                default(SampleRange), data.IsOfThisRank ? ((counts.Max() - 1) / OwnBatchSize) + 1 - sampler.BatchesPerEpoch : 0))
            .Where(share => share.Count > 0 || Strategy.Layout.ForwardIsCollective)
            .Select(share => new SharedSamples<TBatch>(data, device, sampler.Order, share, 1));

        void Measure(SharedSamples<TBatch> step, EvaluationTotals sums)
        {
            using DisposeScope scope = NewDisposeScope();
            objective.Measure(Strategy, step.Read(0), step.Count, sums);
        }

        bool IsFinite()
        {
            var first = new EvaluationTotals();
            foreach (SharedSamples<TBatch> step in Steps().Take(1)) Measure(step, first);
            return first.IsFinite;
        }
    }
}
