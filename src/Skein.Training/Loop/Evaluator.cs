using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Recording;
using Skein.Training.Telemetry;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Evaluates a trainer's model on a dataset, shared among the ranks.</summary>
internal sealed class Evaluator<TBatch>(TrainerState state, Objective<TBatch> objective, InferenceBatches batches, int prefetch)
{
    private Strategy Strategy => state.Strategy;

    /// <summary>Attaches and evaluates the model. Collective.</summary>
    public EvaluationReport Evaluate(Dataset<TBatch> data, CancellationToken cancellationToken)
    {
        state.PrepareForInference(data, batches.BatchSize);
        EvaluationReport report =
            Measure(data, cancellationToken) ?? throw Preemption.SaveTogether(state, "the evaluation", cancellationToken);
        ProgramRecorder.Evaluated(state.Model, report);
        return report;
    }

    /// <summary>Evaluates the attached model; null if any rank was cancelled. Collective.</summary>
    public EvaluationReport? Measure(Dataset<TBatch> data, CancellationToken cancellationToken, IValidationMetric? metric = null)
    {
        Strategy.SynchronizeBuffers();
        using var modes = TrainingModes.Evaluate(state.Model);
        using var noGradient = no_grad();
        Strategy.Layout.ReadMissingAsNaN(true);
        using var locking = new Core.OnDispose(() => Strategy.Layout.ReadMissingAsNaN(false));
        objective.Begin(Strategy);
        Device device = state.Device;
        int[] counts = TrainingSetupCheck.AllGatherSampleCounts(Strategy, data);
        bool isReplicated = data is { IsOfThisRank: false, Division: null };
        (int First, int Count)? bySpeed = isReplicated ? state.SharedWork?.PartitionBySpeed(data.Count) : null;
        IEnumerable<SampleRange> ranges = bySpeed is { } range ? batches.SplitLocalRange(Strategy, range, range.Count) : Shares(data, counts.Max());
        int ranks = Strategy.WorldSize;
        var totals = new EvaluationTotals();
        bool canJoin = Strategy.JointRanks > 1 && data.Division is null;
        var collectives = new PassCollectives { AreCalled = canJoin ? state.CallsCollectives : false };
        bool mayNeedDummies = NeedsAllRanks();
        metric?.Begin();
        foreach (SharedSamples<TBatch> step in ReadAhead.Of(Steps(), data.IsInMemory ? 0 : prefetch))
        {
            // Where a forward pass needs other ranks, they would wait for this one.
            if (cancellationToken.IsCancellationRequested && !NeedsAllRanks()) break;
            if (step.Count == 0 && !NeedsAllRanks()) continue;
            if (metric is not null) totals.OutputsComputed = (outputs, labels) => metric.Add(step.Indices, outputs, labels);
            Measure(step, totals);
            Strategy.Others.ReportProgress();
        }

        // A rank that was cancelled says so here, or the others would wait for it.
        bool isCancelled = cancellationToken.IsCancellationRequested;
        totals.AllReduce(Strategy, ref isCancelled);
        if (isCancelled) return null;
        // The strategy has survived the loss of a rank, whose samples the others must now cover.
        if (Strategy.WorldSize < ranks) return this.Measure(data, cancellationToken, metric);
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

        bool NeedsAllRanks() => Strategy.Layout.ForwardIsCollective || collectives.AreCalled != false;

        IEnumerable<SharedSamples<TBatch>> Steps() => ranges
            .Where(range => range.Count > 0 || mayNeedDummies)
            .Select(range => new SharedSamples<TBatch>(data, device, EpochOrders.Sequential, range, 1));

        void Measure(SharedSamples<TBatch> step, EvaluationTotals sums)
        {
            ScalarSweep.BeginPass();
            using DisposeScope scope = NewDisposeScope();
            using PassCollectives.Scope pass = collectives.Begin(isDummy: step.Count == 0);
            objective.Measure(Strategy, step.Read(0), step.Count, sums);
            collectives.AreCalled ??= false;
        }

        bool IsFinite()
        {
            var first = new EvaluationTotals();
            foreach (SharedSamples<TBatch> step in Steps().Take(1)) Measure(step, first);
            return first.IsFinite;
        }
    }

    private IEnumerable<SampleRange> Shares(Dataset<TBatch> data, int max) =>
        data is { IsOfThisRank: false, Division: null } ? batches.ListLocalRanges(Strategy, data.Count) : batches.SplitLocalRange(Strategy, data.Owned, max);
}
