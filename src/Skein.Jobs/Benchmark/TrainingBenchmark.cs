using Skein.Collectives.Rendezvous;
using Skein.Core.Memory;
using Skein.Training.LibTorch;
using Skein.Workloads.Benchmark;

namespace Skein.Jobs.Benchmark;

/// <summary>
/// <c>skein bench train</c>: trains default models at a size that suits this machine, and checks their losses against one CPU process.
/// </summary>
/// <remarks>
/// The jobs are ordinary <c>skein train</c> jobs in a temporary folder, and need an idle machine. GPUs train in their recommended mixed
/// precision. Several GPUs use NCCL, unless it is unavailable or <c>SKEIN_BACKEND</c> is <c>host</c>. After a mismatch or a failed job, the
/// command names the job and exits with 1.
/// </remarks>
/// <param name="setup">The workers' options.</param>
/// <param name="runs">Trains the jobs.</param>
/// <param name="hostBytes">The free memory of the host.</param>
internal sealed class TrainingBenchmark(BenchmarkSetup setup, BenchmarkRuns runs, double hostBytes)
{
    private static readonly BenchmarkSetup OneCpuProcess = new(Workers: 1) { FusesOperators = false };

    /// <summary>Runs the benchmark with a process for each job, so that each has its own peak memory.</summary>
    /// <exception cref="UsageException">An option is invalid.</exception>
    public static async Task<BenchmarkReport> RunAsync(
        JobRunner runner, string device, int workers, long seed, CancellationToken cancellationToken)
    {
        Usage.OneOf("device", device, ["cpu", "cuda"]);
        Usage.AtLeast("--workers", workers, 1);
        Usage.AtLeast("--seed", seed, 0);
        if (LauncherEnvironment.HasRank() && Math.Max(workers, LauncherEnvironment.Read().WorldSize) > 1)
        {
            throw new UsageException("skein bench train starts its own workers: run it without a launcher, and pass --workers");
        }

        await runner.InstallLibTorch();
        NativeLibTorch.Load();
        BenchmarkSetup setup = device == "cpu" ? new(workers) : BenchmarkSetup.ForGpus(workers);
        using var runs = new BenchmarkRuns(runner.RunIsolatedAsync, seed, cancellationToken);
        return await new TrainingBenchmark(setup, runs, HostMemory.MeasureFree()).MeasureAsync();
    }

    /// <summary>Measures every job. One that fails is an error in the report, and the others still run.</summary>
    public async Task<BenchmarkReport> MeasureAsync()
    {
        List<JobFigures> jobs = [];
        List<string> errors = [];
        BenchmarkSize? size = await TryAsync("the trial step", ChooseSizeAsync);
        var pairs = size?.ListJobs(setup.Workers).Zip(size.Checked.ListJobs(setup.Workers));
        foreach ((BenchmarkJob timed, BenchmarkJob compared) in pairs ?? [])
        {
            if (await TryAsync(timed.Name, () => MeasureJobAsync(timed, compared)) is not { } figures) continue;
            jobs.Add(figures);
            if (!figures.LossCheck.Ok) errors.Add($"{timed.Name}: {figures.LossCheck.DescribeMismatch()}");
        }

        // Every job has measured the same peak, and a disturbance can only lower a measurement.
        double? peak = jobs.Max(static job => job.PeakFlops);
        return new(BenchmarkMachine.Describe(setup), setup.Device, setup.Workers, setup.Precision, setup.Backend)
        {
            WhyNotNccl = setup.WhyNotNccl is { } reason ? Redaction.Apply(reason) : null,
            Size = size?.Name,
            Jobs = jobs.ConvertAll(job => job.WithPeak(peak)),
            Errors = errors,
        };

        async Task<T?> TryAsync<T>(string name, Func<Task<T>> work) where T : class
        {
            try
            {
                return await work();
            }
            catch (Exception error) when (error is InvalidOperationException or IOException)
            {
                errors.Add($"{name} failed: {Redaction.Apply(error.Message)}");
                return null;
            }
        }
    }

    // A job measures the devices, because this process must not hold a GPU's memory while the others run.
    private async Task<BenchmarkSize> ChooseSizeAsync()
    {
        Messages.Inform("measuring the peak speed with a trial step");
        TrainSummary trial = await runs.TrainAsync(BenchmarkSize.Tiny.ListJobs(setup.Workers)[0], setup, steps: 1);
        double bytes = Math.Min(hostBytes, (trial.GpuCapacityBytes - trial.GpuMemoryBytes) * setup.Gpus ?? hostBytes);
        return BenchmarkSize.Choose(trial.PeakFlops!.Value, bytes / setup.Workers, setup.Workers);
    }

    private async Task<JobFigures> MeasureJobAsync(BenchmarkJob job, BenchmarkJob compared)
    {
        Messages.Inform($"{job.Name}: training {job.Steps} steps of {job.BatchSize} samples of {job.Sample}");
        TrainSummary run = await runs.TrainAsync(job, setup, job.Steps);
        Messages.Inform($"{job.Name}: checking the first losses against one CPU process");
        bool isComparable = compared == job && run.SkippedSteps is null or 0;
        TrainSummary onDevice = isComparable ? run : await runs.TrainAsync(compared, setup with { AvoidsOverflow = true }, LossCheck.Steps);
        TrainSummary onCpu = await runs.TrainAsync(compared, OneCpuProcess, LossCheck.Steps);

        var warm = WarmSteps.Read(run.RunDirectory, run.Steps);
        double warmGain = warm.SamplesPerSecond / run.SamplesPerSecond;
        return new(job.Name, run.ParameterCount, job.Sample, run.GlobalBatchSize, run.TrainingPlan!.Optimizer, run.Steps)
        {
            SamplesPerSecond = warm.SamplesPerSecond,
            TokensPerSecond = warmGain * run.TokensPerSecond,
            ModelFlopsUtilization = warmGain * run.ModelFlopsUtilization,
            PeakFlops = run.PeakFlops,
            DataWaitShare = warm.DataWaitShare,
            PeakMemoryBytes = setup.Gpus > 0 ? run.GpuMemoryBytes : run.PeakRssBytes,
            PeakRssBytes = run.PeakRssBytes,
            LossCheck = LossCheck.Compare(onDevice, onCpu, setup.Tolerance),
        };
    }
}
