namespace Skein.Jobs.Benchmark;

/// <summary>The result of a <see cref="TrainingBenchmark"/>. docs/scale/gpus.md explains the fields.</summary>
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
