using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Makes the running statistics of batch norm layers fit the weights that a fit is about to validate or return.</summary>
/// <remarks>
/// Ranks that step independently have tracked the statistics of their own weights, not those of the common model. Those are therefore
/// measured again, as after stochastic weight averaging (Izmailov et al., 2018). Ranks in lockstep keep rank 0's statistics, as in
/// PyTorch, unless their data differs or rank 0 has run out of data.
/// </remarks>
internal sealed class BatchNormCalibration<TBatch>(TrainerState state, BatchSource<TBatch> source, Objective<TBatch> objective)
{
    // Two ranks reach this if their scales differ by half, or their means by 0.6 standard deviations.
    private const double MostDisagreement = 1.1;

    // With the usual momentum, so many batches replace more than half of the statistics.
    private const int MostMissedBatches = 8;

    private bool hasWarned;

    private Strategy Strategy => state.Strategy;

    /// <summary>Updates the statistics where that is needed. Collective.</summary>
    public void Run()
    {
        // A model that has taken no step keeps the statistics that it came with.
        if (state.Position.TotalSteps == 0) return;
        // Each stage of a pipeline has other layers.
        if (Strategy.Workers == 1 || Strategy.NestedStrategy is not null) return;
        // Ranks that come and go, or stop separately, do not all reach this point.
        if (!source.EndsTogether) return;
        BatchNorm[] layers = [.. ListModules().OfType<BatchNorm>().Where(TracksLocalStatistics)];
        if (layers.Length == 0) return;
        bool isMeasured = false;
        if (Strategy.Traits.StepsIndependently) isMeasured = TryMeasure(layers);
        if (!isMeasured && !source.MixesSamples) PoolIfDifferent(layers);
    }

    // A layer in evaluation mode is frozen, and a synchronized one tracks the statistics that one process would.
    private static bool TracksLocalStatistics(BatchNorm layer) =>
        layer is { training: true, running_mean: not null } && BatchNormHooks.NormalizerOf(layer) is null;

    private IEnumerable<nn.Module> ListModules() => ModuleTree.All(state.Model).Select(ModuleTree.Unwrap);

    /// <summary>Measures the statistics again, and returns false if no rank has a batch for that.</summary>
    private bool TryMeasure(BatchNorm[] layers)
    {
        using DisposeScope scope = NewDisposeScope();
        using var modes = TrainingModes.Train(state.Model);
        // This turns off dropout. Containers stay in training mode, because the loss may need outputs that only training has.
        foreach (nn.Module module in ListModules())
        {
            if (!layers.Contains(module) && !module.children().Any()) module.eval();
        }

        Tensor[] counters = [.. layers.Select(static layer => layer.num_batches_tracked).OfType<Tensor>()];
        Tensor[] counts = Array.ConvertAll(counters, static counter => counter.clone());
        var pooled = new BatchNormPool(layers);
        // The driver of remote workers measures for each of them.
        for (int worker = Strategy.Rank; worker < Strategy.Workers; worker += Strategy.WorldSize)
        {
            double samples = RunPasses(layers, worker);
            pooled.Add(samples);
        }

        foreach ((Tensor counter, Tensor count) in counters.Zip(counts)) counter.copy_(count);
        pooled.SumOverRanks(Strategy);
        if (pooled.IsEmpty) return false;
        pooled.Apply();
        return true;
    }

    /// <summary>Replaces the layers' statistics by those of a worker's samples, and returns the number of samples.</summary>
    private double RunPasses(BatchNorm[] layers, int worker)
    {
        using var average = new BatchNormAverage(layers);
        using PassCollectives.Scope alone = PassCollectives.BeginAlone();
        // A single sample may have no variance.
        foreach (StepSamples<TBatch> samples in source.ListCalibrationBatches(worker).Where(static samples => samples.Count > 1))
        {
            using DisposeScope scope = NewDisposeScope();
            average.BeginBatch(samples.Count);
            // Counting no samples skips the loss where possible. Autograd stays on, because a gradient penalty would abort without it.
            objective.Measure(Strategy, samples.Read(0), samples: 0, new EvaluationTotals());
        }

        return average.Weight;
    }

    private void PoolIfDifferent(BatchNorm[] layers)
    {
        // A rank whose stream has ended early has the statistics of earlier weights.
        double tracked = layers.Max(static layer => layer.num_batches_tracked?.ReadNumber() ?? 0);
        double[][] trackedByRank = Strategy.Gather([tracked]);
        double leastCurrent = trackedByRank.Max(static row => row[0]) - MostMissedBatches;
        bool isMainStale = trackedByRank[0][0] < leastCurrent;

        var pooled = new BatchNormPool(layers);
        if (tracked >= leastCurrent) pooled.Add(Strategy.RelativeShare);
        pooled.SumOverRanks(Strategy);
        if (pooled.IsEmpty) return;
        bool ranksDiffer = pooled.MeasureDisagreement() > MostDisagreement;
        if (ranksDiffer || isMainStale) pooled.Apply();
        if (!ranksDiffer || hasWarned || !Strategy.IsMain) return;
        hasWarned = true;
        NoticeLog.Raise(NoticeCode.UnlikeWorkers,
            "the workers' data differs so much that their batch norm statistics disagree. The model has the pooled statistics, but was "
            + "trained with each worker's own, so it may predict badly: shuffle the samples across the files, use fewer workers, or in "
            + $"C# call {nameof(SyncBatchNorm)}.{nameof(SyncBatchNorm.Convert)}");
    }
}
