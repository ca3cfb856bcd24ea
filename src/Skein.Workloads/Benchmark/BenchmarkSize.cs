using static Skein.Workloads.Benchmark.BenchmarkJob;

namespace Skein.Workloads.Benchmark;

/// <summary>The jobs of <c>skein bench train</c> for one class of machine. The sizes are few and fixed, so that reports compare.</summary>
/// <remarks>
/// A trial step measures the workers' peak speed and memory, which choose the size. In <c>large</c>, a job's batch and <c>LeastFlops</c>
/// apply to each worker. The other sizes round their batch up to a multiple of the workers.
/// <para>
/// Compare two reports only if they have the same <c>size</c>. A report names the hardware and the software versions, but contains no host
/// name, user name or path.
/// </para>
/// </remarks>
/// <param name="Name">Its name in the report.</param>
/// <param name="MinFlops">The peak FLOP/s at which the longest job trains for up to half a minute.</param>
/// <param name="MinBytes">The memory that a worker needs. A job splits its batch to fit.</param>
/// <param name="Jobs">The same tasks in every size, in the same order.</param>
internal sealed record BenchmarkSize(string Name, double MinFlops, double MinBytes, IReadOnlyList<BenchmarkJob> Jobs)
{
    public static BenchmarkSize Tiny { get; } = new("tiny", MinFlops: 0, MinBytes: 0,
    [
        Llama("500K", vocabulary: 1024, context: 64, batch: 24, steps: 9),
        Classifier(side: 32, batch: 96, steps: 9),
        UNet(side: 32, batch: 16, steps: 9),
    ]);

    public static BenchmarkSize Small { get; } = new("small", MinFlops: 60e9, MinBytes: 1.5e9,
    [
        Llama("5M", vocabulary: 4096, context: 128, batch: 24, steps: 9),
        Classifier(side: 96, batch: 96, steps: 21),
        UNet(side: 128, batch: 8, steps: 30),
    ]);

    public static BenchmarkSize Medium { get; } = new("medium", MinFlops: 1e12, MinBytes: 3e9,
    [
        Llama("20M", vocabulary: 8192, context: 256, batch: 24, steps: 12),
        Classifier(side: 224, batch: 48, steps: 60),
        UNet(side: 256, batch: 8, steps: 60),
    ]);

    public static BenchmarkSize Large { get; } = new("large", MinFlops: 15e12, MinBytes: 6e9,
    [
        Llama("124M", vocabulary: 32_768, context: 1024, batch: 16, steps: 24),
        Classifier(side: 224, batch: 128, steps: 60),
        UNet(side: 512, batch: 16, steps: 45),
    ])
    { IsPerWorker = true };

    /// <summary>The size whose losses are checked: this one, unless a CPU would take too long for it.</summary>
    public BenchmarkSize Checked => MinFlops > Small.MinFlops ? Small : this;

    /// <summary>Whether the batches and <see cref="MinFlops"/> are those of each worker, as it takes to fill several GPUs.</summary>
    private bool IsPerWorker { get; init; }

    /// <summary>Returns the largest size that suits the peak FLOP/s of all workers together, and the memory of each.</summary>
    public static BenchmarkSize Choose(double peakFlops, double workerBytes, int workers)
    {
        return Array.Find([Large, Medium, Small], Suits) ?? Tiny;

        bool Suits(BenchmarkSize size) => peakFlops >= size.MinFlops * (size.IsPerWorker ? workers : 1) && workerBytes >= size.MinBytes;
    }

    /// <summary>Returns the jobs with batches that give all workers equal shares.</summary>
    public BenchmarkJob[] ListJobs(int workers) =>
    [
        .. from job in Jobs
           let share = IsPerWorker ? job.BatchSize : ((job.BatchSize - 1) / workers) + 1
           select job with { BatchSize = share * workers },
    ];
}
