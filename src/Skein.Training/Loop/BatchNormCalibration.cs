using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>Makes the running statistics of batch norm layers fit the weights that a fit is about to validate or return.</summary>
/// <remarks>
/// Ranks that step independently have tracked the statistics of their own weights, not those of the common model. Those are therefore
/// measured again, as after stochastic weight averaging (Izmailov et al., 2018). Ranks in lockstep keep rank 0's statistics, as in
/// PyTorch, unless their data differs or rank 0 has run out of data.
/// <para>
/// Rank 0's statistics are broadcast before each evaluation and at the end of a fit. They are measured again on training samples, or on a
/// stream's last batches if these are unchanged tensors. If the ranks have their own data and their statistics disagree, these are pooled,
/// with the warning <c>unlike-workers</c>. A micro-batch with one value per channel is normalized by the running statistics.
/// </para>
/// </remarks>
internal sealed class BatchNormCalibration<TBatch>(TrainerState state, BatchSource<TBatch> source, Objective<TBatch> objective)
{
    // Two ranks reach this if their scales differ by half, or their means by 0.6 standard deviations.
    private const double MaxDisagreement = 1.1;

    // With the usual momentum, so many batches replace more than half of the statistics.
    private const int MaxMissedBatches = 8;

    // A single sample may have no variance.
    private const int MinBatchSize = 2;

    private bool hasWarned;

    private Strategy Strategy => state.Strategy;

    /// <summary>Updates the statistics where that is needed. Collective.</summary>
    /// <param name="fitSteps">The steps of this fit so far. Every fit starts with equal weights.</param>
    public void Run(long fitSteps)
    {
        // A model that has taken no step keeps the statistics that it came with.
        if (state.Position.TotalSteps == 0) return;
        // Each stage of a pipeline has other layers.
        if (Strategy.Workers == 1 || Strategy.NestedStrategy is not null) return;
        // Ranks that come and go, or stop separately, do not all reach this point.
        if (!source.EndsTogether) return;
        // A layer in evaluation mode is frozen.
        IEnumerable<nn.Module> training = ListModules().Where(static module => module.training);
        BatchNormView[] layers = [.. training.Select(SyncBatchNorm.FindStatistics).OfType<BatchNormView>()];
        BatchNormView[] unsynchronized = Array.FindAll(layers, static layer => !layer.IsSynchronized);
        bool isStale = Strategy.Traits.StepsIndependently;
        // While all passes have had equal weights, a synchronized layer holds the statistics that one process would.
        bool hadEqualWeights = Strategy.Traits.AveragesEveryStep || fitSteps <= 1;
        bool measuresInLockstep = isStale && !hadEqualWeights && unsynchronized.Length < layers.Length;
        if (measuresInLockstep && TryMeasureInLockstep(layers, minBatchSize: unsynchronized is [] ? 1 : MinBatchSize)) return;
        if (unsynchronized is []) return;
        if (isStale && TryMeasure(unsynchronized, worker => ListBatches(worker, MinBatchSize))) return;
        if (!source.MixesSamples) PoolIfDifferent(unsynchronized);
    }

    private IEnumerable<nn.Module> ListModules() => ModuleTree.All(state.Model).Select(ModuleTree.Unwrap);

    private IEnumerable<StepSamples<TBatch>> ListBatches(int worker, int minBatchSize) =>
        source.ListCalibrationBatches(worker).Where(samples => samples.Count >= minBatchSize);

    /// <summary>Measures with as many passes on every rank, which synchronized layers need; false if a rank has no batch.</summary>
    private bool TryMeasureInLockstep(BatchNormView[] layers, int minBatchSize)
    {
        double[][] counts = Strategy.Gather([ListBatches(Strategy.Rank, minBatchSize).Count()]);
        int passes = (int)counts.Min(static row => row[0]);
        return TryMeasure(layers, worker => ListBatches(worker, minBatchSize).Take(passes));
    }

    /// <summary>Measures the statistics again, and returns false if no rank has a batch for that.</summary>
    private bool TryMeasure(BatchNormView[] layers, Func<int, IEnumerable<StepSamples<TBatch>>> listBatches)
    {
        using DisposeScope scope = NewDisposeScope();
        using var modes = TrainingModes.Train(state.Model);
        // This turns off dropout. Containers stay in training mode, because the loss may need outputs that only training has.
        foreach (nn.Module module in ListModules().Except(layers.Select(static layer => layer.Module)))
        {
            if (!module.children().Any()) module.eval();
        }

        Tensor[] counters = [.. layers.Select(static layer => layer.Batches).OfType<Tensor>()];
        Tensor[] counts = Array.ConvertAll(counters, static counter => counter.clone());
        var pooled = new BatchNormPool(layers);
        // The driver of remote workers measures for each of them.
        for (int worker = Strategy.Rank; worker < Strategy.Workers; worker += Strategy.WorldSize)
        {
            double samples = RunPasses(layers, listBatches(worker));
            pooled.Add(samples);
        }

        foreach ((Tensor counter, Tensor count) in counters.Zip(counts)) counter.copy_(count);
        pooled.AllReduce(Strategy);
        if (pooled.IsEmpty) return false;
        pooled.Apply();
        return true;
    }

    /// <summary>Replaces the layers' statistics by those of a worker's samples, and returns the number of samples.</summary>
    private double RunPasses(BatchNormView[] layers, IEnumerable<StepSamples<TBatch>> batches)
    {
        using var average = new BatchNormAverage(layers);
        using PassCollectives.Scope alone = PassCollectives.BeginAlone();
        foreach (StepSamples<TBatch> samples in batches)
        {
            using DisposeScope scope = NewDisposeScope();
            average.BeginBatch(samples.Count);
            // Counting no samples skips the loss where possible. Autograd stays on, because a gradient penalty would abort without it.
            objective.Measure(Strategy, samples.Read(0), samples: 0, new EvaluationTotals());
        }

        return average.Weight;
    }

    private void PoolIfDifferent(BatchNormView[] layers)
    {
        // A rank whose stream has ended early has the statistics of earlier weights.
        double tracked = layers.Max(static layer => layer.Batches?.ReadNumber() ?? 0);
        double[][] trackedByRank = Strategy.Gather([tracked]);
        double minCurrent = trackedByRank.Max(static row => row[0]) - MaxMissedBatches;
        bool isMainStale = trackedByRank[0][0] < minCurrent;

        var pooled = new BatchNormPool(layers);
        if (tracked >= minCurrent) pooled.Add(Strategy.RelativeBatchSize);
        pooled.AllReduce(Strategy);
        if (pooled.IsEmpty) return;
        bool ranksDiffer = pooled.MeasureDisagreement() > MaxDisagreement;
        if (ranksDiffer || isMainStale) pooled.Apply();
        if (!ranksDiffer || hasWarned || !Strategy.IsMain) return;
        hasWarned = true;
        NoticeLog.Raise(NoticeCode.UnlikeWorkers,
            "the workers' data differs so much that their batch norm statistics disagree. The model has the pooled statistics, but was "
            + "trained with each worker's own, so it may predict badly: shuffle the samples across the files, use fewer workers, or in "
            + $"C# call {nameof(SyncBatchNorm)}.{nameof(SyncBatchNorm.Convert)}");
    }
}
