namespace Skein.Jobs.Benchmark;

/// <summary>The result of a <see cref="TrainingBenchmark"/>.</summary>
internal sealed record BenchmarkReport(BenchmarkMachine Machine, string Device, int Workers, string Precision, string Backend)
{
    public bool Ok => Errors.Count == 0;

    public string? WhyNotNccl { get; init; }

    /// <summary>Null if the devices could not be measured.</summary>
    public string? Size { get; init; }

    /// <summary>The jobs that ran to their end, whatever their losses.</summary>
    public IReadOnlyList<JobFigures> Jobs { get; init; } = [];

    public IReadOnlyList<string> Errors { get; init; } = [];
}

/// <summary>The figures of one job. Speeds and shares are those of its warm steps.</summary>
/// <remarks>
/// The names are <c>llama</c>, <c>image-classifier</c> and <c>unet</c>. Speeds are those of all workers, after the first third of the
/// steps. The peak FLOP/s is the best of the jobs' measurements. The data wait is the largest share of the time that a worker waited for
/// batches; the data is small, so it does not measure a disk. A GPU's peak memory is what is reserved on it, including other programs'
/// memory. The peak RSS is that of the largest worker, on either device.
/// </remarks>
internal sealed record JobFigures(string Name, long ParameterCount, string Sample, int BatchSize, string Optimizer, long Steps)
{
    public required double SamplesPerSecond { get; init; }

    public required double? TokensPerSecond { get; init; }

    public required double? ModelFlopsUtilization { get; init; }

    public required double? PeakFlops { get; init; }

    public required double DataWaitShare { get; init; }

    /// <summary>Of the fullest GPU, or of the largest worker on CPUs; null if the CUDA runtime cannot be asked.</summary>
    public required long? PeakMemoryBytes { get; init; }

    public required long PeakRssBytes { get; init; }

    public required LossCheck LossCheck { get; init; }

    public JobFigures WithPeak(double? peak) =>
        this with { ModelFlopsUtilization = ModelFlopsUtilization * PeakFlops / peak, PeakFlops = peak };
}
