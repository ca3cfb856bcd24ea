using Skein.Core;
using Skein.Training.Data;
using Skein.Training.Recording;
using Skein.Training.Telemetry;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Evaluates a trainer's model on a dataset. Each rank runs its part of the samples, one batch per <em>step</em>, and the ranks then
/// all-reduce their totals. If the forward pass or the loss calls collectives, as with ZeRO stage 3 or <c>SyncBatchNorm</c>, all ranks must
/// run equally many steps. A rank that has run out of samples then runs dummy batches, which do not count.
/// </summary>
internal sealed class Evaluator<TBatch>(TrainerState state, Objective<TBatch> objective, InferenceBatches batches, int? stepsAhead)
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
        // A parameter that the loss reads while it is sharded yields NaN instead of throwing, which would leave the other ranks waiting.
        Strategy.Layout.ReadMissingAsNaN(true);
        using var resetMissingAsNaN = new OnDispose(() => Strategy.Layout.ReadMissingAsNaN(false));
        objective.Begin(Strategy);

        Device device = state.Device;
        int[] counts = TrainingSetupCheck.AllGatherSampleCounts(Strategy, data);
        IEnumerable<SampleRange> ranges = ListLocalRanges(data, counts.Max());
        int initialWorldSize = Strategy.WorldSize;
        var totals = new EvaluationTotals();

        // The model and the loss can call collectives only if several ranks run their passes together, on data that is not sharded. If it
        // is not yet known whether they do, AreCalled is null until the first pass has shown it.
        bool mayCallCollectives = Strategy.JointRanks > 1 && data.RowPartition is null;
        var collectives = new PassCollectives { AreCalled = mayCallCollectives ? state.CallsCollectives : false };
        bool mayNeedDummies = NeedsAllRanks();

        metric?.Begin();
        foreach (SharedSamples<TBatch> step in ReadAhead.Of(ListSteps(), ReadAhead.ChooseDepth(data, stepsAhead)))
        {
            // If the forward pass is collective, a cancelled rank must continue, or the other ranks would wait for it.
            if (cancellationToken.IsCancellationRequested && !NeedsAllRanks()) break;
            if (step.Count == 0 && !NeedsAllRanks()) continue;
            if (metric is not null) totals.OutputsComputed = (outputs, labels) => metric.Add(step.Indices, outputs, labels);
            MeasureStep(step, totals);
            Strategy.Others.ReportProgress();
        }

        // A cancelled rank still joins the all-reduce, which tells the other ranks about the cancellation.
        bool isCancelled = cancellationToken.IsCancellationRequested;
        totals.AllReduce(Strategy, ref isCancelled);
        if (isCancelled) return null;
        // A rank was lost and the strategy has survived. Start again, so that the remaining ranks cover its samples.
        if (Strategy.WorldSize < initialWorldSize) return Measure(data, cancellationToken, metric);
        if (totals.Samples < counts.Sum())
        {
            throw new InvalidOperationException(
                $"the evaluation covers {(long)totals.Samples} of {counts.Sum()} samples, because another rank failed or left " +
                "during it: evaluate again");
        }

        // If the cause of a NaN is a parameter that was read while sharded, this throws an error that names it.
        if (!totals.IsFinite) Strategy.Layout.ExplainNonFinite(IsFirstStepFinite);
        EvaluationReport report = totals.Report();
        TrainingInstruments.Record(report);
        return report;

        // Whether a pass may call collectives, so that this rank must not skip it.
        bool NeedsAllRanks() => Strategy.Layout.ForwardIsCollective || collectives.AreCalled != false;

        IEnumerable<SharedSamples<TBatch>> ListSteps() => ranges
            .Where(range => range.Count > 0 || mayNeedDummies)
            .Select(range => new SharedSamples<TBatch>(data, device, EpochOrders.Sequential, range, 1));

        void MeasureStep(SharedSamples<TBatch> step, EvaluationTotals sums)
        {
            ScalarSweep.BeginPass();
            using DisposeScope scope = NewDisposeScope();
            using PassCollectives.Scope pass = collectives.Begin(isDummy: step.Count == 0);
            TBatch batch = step.Read(0);
            // A GPU evaluates as it trains, since float32 would leave its tensor cores unused.
            bool isOnGpu = device.type == DeviceType.CUDA;
            using Autocast? precision = isOnGpu && state.Precision is { } mixed ? new Autocast(mixed.Type, DeviceType.CUDA) : null;
            objective.Measure(Strategy, batch, step.Count, sums);
            // A collective in the pass would have set this to true.
            collectives.AreCalled ??= false;
        }

        bool IsFirstStepFinite()
        {
            var first = new EvaluationTotals();
            foreach (SharedSamples<TBatch> step in ListSteps().Take(1)) MeasureStep(step, first);
            return first.IsFinite;
        }
    }

    /// <summary>Returns this rank's samples for each forward pass. Collective if the ranks train asynchronously.</summary>
    private IEnumerable<SampleRange> ListLocalRanges(Dataset<TBatch> data, int maxLocalSamples)
    {
        // If the ranks hold different samples, each evaluates those that it holds. Otherwise they split the dataset: asynchronous workers
        // in proportion to their speed, and other ranks equally.
        bool isReplicated = data is { IsOfThisRank: false, RowPartition: null };
        if (!isReplicated) return batches.SplitLocalRange(Strategy, data.Owned, maxLocalSamples);
        (int First, int Count)? bySpeed = state.SharedWork?.PartitionBySpeed(data.Count);
        return bySpeed is { } range ? batches.SplitLocalRange(Strategy, range, range.Count) : batches.ListLocalRanges(Strategy, data.Count);
    }
}
