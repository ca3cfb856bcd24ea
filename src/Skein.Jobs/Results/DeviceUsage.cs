using Skein.Training.LibTorch.Cuda;
using Skein.Training.Telemetry;
using TorchSharp;

namespace Skein.Jobs.Results;

/// <summary>The share of its devices' arithmetic and memory that a network's fit has used.</summary>
/// <remarks>
/// <c>model_flops_utilization</c> divides the model's FLOP/s by the workers' peak (Chowdhery et al. 2022). The peak is measured after
/// training, in the run's precision, and on all workers at once, so that those that share cores also share their peak.
/// </remarks>
/// <param name="FlopsPerSample">The operations of a forward and a backward pass; null if they are unknown.</param>
/// <param name="Peak">The FLOP/s of all workers together; null without <paramref name="FlopsPerSample"/>.</param>
/// <param name="Gpu">The bytes in use on the fullest GPU, and the capacity of the smallest; null without any.</param>
internal sealed record DeviceUsage(double? FlopsPerSample, double? Peak, (long Used, long Total)? Gpu)
{
    /// <summary>Returns the <see cref="FlopsPerSample"/> of a model that has not yet been cast, adapted or divided.</summary>
    public static double? CountFlops(PreparedJob job, nn.Module<Tensor, Tensor> model)
    {
        if (job.Workload.IsConvolutional) return job.Lora is null ? LayerFlops.Count(model, job.Workload.SampleShape) : null;
        if (job.Workload.Language is null) return null;
        return LanguageUsage.CountTokensPerSample(job.Workload) * job.Workload.Models.First(one => one.Name == job.Model).FlopsPerToken;
    }

    /// <summary>Measures the devices after training. Collective.</summary>
    public static DeviceUsage Measure(PreparedJob job, Strategy strategy, Device device, double? flopsPerSample)
    {
        bool isOnGpu = device.type == DeviceType.CUDA;
        if (flopsPerSample is null && !isOnGpu) return new(null, null, null);

        // LibTorch keeps the blocks that it has reserved, so this is the peak of training. The matrices below could raise it.
        (long used, long total) = isOnGpu ? GpuCard.FindUsage(device.index).GetValueOrDefault() : default;
        double localPeak = flopsPerSample is null ? 0 : PeakFlops.Measure(device, PrecisionSettings.FindProductType(job.Precision));
        var ranks = strategy.Gather([localPeak, used, total]);
        double? peak = flopsPerSample is null ? null : ranks.Sum(static rank => rank[0]);
        long fullest = (long)ranks.Max(static rank => rank[1]);
        long smallest = (long)ranks.Min(static rank => rank[2]);
        return new(flopsPerSample, peak, smallest > 0 ? (fullest, smallest) : null);
    }

    public TrainSummary AddTo(TrainSummary summary) => summary with
    {
        ModelFlopsUtilization = summary.SamplesPerSecond * FlopsPerSample / Peak,
        PeakFlops = Peak,
        GpuMemoryBytes = Gpu?.Used,
        GpuCapacityBytes = Gpu?.Total,
    };
}
