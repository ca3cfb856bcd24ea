using Skein.Training.Data;

namespace Skein.Training.Loop.Sources;

/// <summary>Chooses the training samples on which <see cref="BatchNormCalibration{TBatch}"/> recomputes batch norm statistics.</summary>
internal static class CalibrationSample
{
    // With this many samples, the error of a mean is about 4% of a standard deviation, or less for images.
    private const int MaxSamples = 512;

    // A single sample may have no variance.
    private const int MinBatchSize = 2;

    /// <summary>
    /// Lists a worker's calibration batches. They have the size of its micro-batches in training, so they fit into memory.
    /// </summary>
    public static IEnumerable<StepSamples<TBatch>> List<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data, int worker)
    {
        if (data.Count == 0) yield break;
        int workers = trainer.Strategy.Workers;
        int localBatch = Math.Max(MinBatchSize, trainer.BatchSize / (workers * trainer.GradientAccumulation));
        // If the dataset is sharded, the sampler yields global batches, and a worker reads the samples that are in its shard.
        DistributedSampler sampler = data.RowPartition is null
            ? new(data.Count, localBatch * workers, worker, workers, trainer.Seed)
            : new(data.Count, localBatch * workers, rank: 0, worldSize: 1, trainer.Seed);
        // Always the first epoch's order, so that a resumed fit measures on the same samples.
        EpochOrder order = data.Shuffle(trainer.Seed, epoch: 0) ?? EpochOrders.Of(sampler.Order);
        order = data.Weights?.Draw(order, trainer.Seed, 0) ?? order;
        int batches = Math.Clamp(MaxSamples / (localBatch * workers), 1, sampler.BatchesPerEpoch);
        for (int batch = 0; batch < batches; batch++)
        {
            yield return new SharedSamples<TBatch>(data, trainer.Core.Device, order, sampler.LocalBatch(batch), accumulation: 1);
        }
    }
}
