using Skein.Core.Notices;
using Skein.Training.Data;
using Skein.Training.Loop.Sources;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Loop;

/// <summary>
/// Corrects the running statistics of batch norm layers before a validation and at the end of a fit, like
/// <c>torch.optim.swa_utils.update_bn</c>.
/// </summary>
/// <remarks>
/// There are three cases:
/// <list type="bullet">
/// <item>The ranks step independently, as in local SGD. Each has then tracked the statistics of its local weights, not those of the
/// averaged model. The statistics are <em>measured</em> again (Izmailov et al., 2018), by forward passes over training samples, or over a
/// stream's last batches if their tensors are unchanged.</item>
/// <item>The ranks step in lockstep, but rank 0 has run out of data, or the ranks have different data and their statistics disagree in
/// layers that <see cref="BuiltIn.SyncBatchNormCallback"/> has not synchronized (the warning <c>unlike-workers</c>). The statistics are
/// <em>pooled</em>: combined into the mean and variance of all ranks' samples.</item>
/// <item>Otherwise nothing is done here. Rank 0's statistics are broadcast before each evaluation and at the end of a fit, as in
/// PyTorch.</item>
/// </list>
/// A micro-batch with one value per channel is normalized by the running statistics.
/// </remarks>
internal sealed class BatchNormCalibration<TBatch>(TrainerState state, BatchSource<TBatch> source, Objective<TBatch> objective)
{
    // A single sample may have no variance.
    private const int MinBatchSize = 2;

    private bool hasWarned;

    private Strategy Strategy => state.Strategy;

    /// <summary>Measures or pools the statistics, if they may not match the model. Collective.</summary>
    /// <param name="fitSteps">The number of steps of this fit so far. At the start of a fit, all ranks have equal weights.</param>
    public void Run(long fitSteps)
    {
        // A model that has taken no step keeps the statistics that it came with.
        if (state.Position.TotalSteps == 0) return;
        // A single worker needs no correction, and the stages of a pipeline have different layers.
        if (Strategy.Workers == 1 || Strategy.NestedStrategy is not null) return;
        // If ranks can join, leave or stop separately, not all of them reach this point.
        if (!source.EndsTogether) return;

        // A layer in evaluation mode is frozen.
        IEnumerable<nn.Module> training = ListModules().Where(static module => module.training);
        BatchNormView[] layers = [.. training.Select(SyncBatchNorm.FindStatistics).OfType<BatchNormView>()];
        BatchNormView[] unsynchronized = Array.FindAll(layers, static layer => !layer.IsSynchronized);

        bool isStale = Strategy.Traits.StepsIndependently;
        // As long as all ranks have run their passes with equal weights, a SyncBatchNorm layer has the statistics of a single process.
        bool hadEqualWeights = Strategy.Traits.AveragesEveryStep || fitSteps <= 1;
        // Otherwise those layers are measured too. They all-reduce in every pass, so all ranks must run equally many passes.
        bool measuresInLockstep = isStale && !hadEqualWeights && unsynchronized.Length < layers.Length;
        if (measuresInLockstep && TryMeasureInLockstep(layers, minBatchSize: unsynchronized is [] ? 1 : MinBatchSize)) return;

        // What remains are the ordinary batch norm layers, which each worker can measure alone.
        if (unsynchronized is []) return;
        if (isStale && TryMeasure(unsynchronized, worker => ListBatches(worker, MinBatchSize))) return;
        // Ranks that draw from one shuffled dataset have alike statistics, and need no pooling.
        if (!source.MixesSamples) PoolIfDifferent(unsynchronized);
    }

    private IEnumerable<nn.Module> ListModules() => ModuleTree.All(state.Model).Select(ModuleTree.Unwrap);

    private IEnumerable<StepSamples<TBatch>> ListBatches(int worker, int minBatchSize) =>
        source.ListCalibrationBatches(worker).Where(samples => samples.Count >= minBatchSize);

    /// <summary>
    /// Measures with the same number of passes on every rank, as SyncBatchNorm requires. Returns false if a rank has no batch.
    /// </summary>
    private bool TryMeasureInLockstep(BatchNormView[] layers, int minBatchSize)
    {
        double[][] counts = Strategy.Gather([ListBatches(Strategy.Rank, minBatchSize).Count()]);
        int passes = (int)counts.Min(static row => row[0]);
        return TryMeasure(layers, worker => ListBatches(worker, minBatchSize).Take(passes));
    }

    /// <summary>Measures the statistics on each worker, and pools them. Returns false if no worker has a batch. Collective.</summary>
    private bool TryMeasure(BatchNormView[] layers, Func<int, IEnumerable<StepSamples<TBatch>>> listBatches)
    {
        using DisposeScope scope = NewDisposeScope();
        using var modes = TrainingModes.Train(state.Model);
        // This turns off dropout. Containers stay in training mode, because the loss may need outputs that only training has.
        foreach (nn.Module module in ListModules().Except(layers.Select(static layer => layer.Module)))
        {
            if (!module.children().Any()) module.eval();
        }

        // The passes must not change num_batches_tracked.
        Tensor[] counters = [.. layers.Select(static layer => layer.Batches).OfType<Tensor>()];
        Tensor[] counts = Array.ConvertAll(counters, static counter => counter.clone());
        var pooled = new BatchNormPool(layers);
        // Usually a rank is one worker. A driver of remote workers measures for each of them.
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
            // With samples: 0, the objective skips the loss if it can. Autograd stays on, because a gradient penalty would abort without
            // it.
            objective.Measure(Strategy, samples.Read(0), samples: 0, new EvaluationTotals());
        }

        return average.Weight;
    }

    /// <summary>Pools the ranks' running statistics if they disagree, or if those of rank 0 are stale. Collective.</summary>
    private void PoolIfDifferent(BatchNormView[] layers)
    {
        if (BatchNormPool.OfRanks(layers, Strategy) is not { } pooled) return;
        bool ranksDiffer = pooled.Disagrees;
        if (ranksDiffer || pooled.IsMainStale) pooled.Apply();
        if (!ranksDiffer || hasWarned || !Strategy.IsMain) return;
        hasWarned = true;
        NoticeLog.Raise(NoticeCode.UnlikeWorkers,
            "the workers' data differs so much that their batch norm statistics disagree. The model has the pooled statistics, but was "
            + "trained with each worker's own, so it may predict badly: run the batch norm layers with call instead of forward, so that "
            + "they can be synchronized, or shuffle the samples across the workers");
    }
}
