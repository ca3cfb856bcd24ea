using Skein.Workloads.Benchmark;

namespace Skein.Jobs.Benchmark;

/// <summary>Runs a job as <see cref="JobRunner.RunIsolatedAsync"/> does.</summary>
internal delegate Task<JobResult> IsolatedRun(
    JobSpec spec, IReadOnlyDictionary<string, string> environment, CancellationToken cancellationToken);

/// <summary>Trains a benchmark's jobs. Their data, caches and results are in one temporary folder, which disposing deletes.</summary>
internal sealed class BenchmarkRuns(IsolatedRun run, long seed, CancellationToken cancellationToken) : IDisposable
{
    // Nobody needs the checkpoint of an interrupted job.
    private const double GraceSeconds = 2;
    private static readonly TimeSpan RunLimit = TimeSpan.FromMinutes(10);

    private readonly TemporaryDirectory folder = new("skein-bench-");
    private readonly Dictionary<BenchmarkJob, string> data = [];
    private int started;

    /// <summary>Trains the first steps of a job.</summary>
    /// <exception cref="InvalidOperationException">The job failed, or did not end in time.</exception>
    public async Task<TrainSummary> TrainAsync(BenchmarkJob job, BenchmarkSetup setup, int steps)
    {
        started++;
        if (!data.ContainsKey(job)) data[job] = job.WriteData(folder.PathOf($"data-{started}"), cancellationToken);
        var environment = new Dictionary<string, string>
        {
            [BackendSettings.Variable] = setup.Backend,
            [DataCache.FolderVariable] = folder.PathOf("cache"),
        };
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(RunLimit);
        try
        {
            JobResult result = await run(Specify(job, setup, steps), environment, limit.Token);
            limit.Token.ThrowIfCancellationRequested();
            if (result.ExitCode == ExitCodes.Interrupted) throw new OperationCanceledException();
            return result.Summary ?? throw new InvalidOperationException(result.Failure ?? "the job was stopped by a signal");
        }
        catch (OperationCanceledException) when (limit.IsCancellationRequested && !cancellationToken.IsCancellationRequested)
        {
            throw new InvalidOperationException($"the job did not end within {RunLimit.TotalMinutes} minutes");
        }
    }

    public void Dispose() => folder.Dispose();

    private JobSpec Specify(BenchmarkJob job, BenchmarkSetup setup, int steps) => new()
    {
        Workload = data[job],
        Task = job.Task,
        ModelSize = job.ModelSize,
        Vocabulary = job.Vocabulary,
        Context = job.Context,
        ImageSize = job.ImageSize,
        ValidationSplit = job.ValidationSplit,
        BatchSize = job.BatchSize,
        // It interrupts the recipe's schedule, so runs of any length begin alike.
        MaxSteps = steps,
        // The epochs are so short that validating after each would distort the speed.
        EvaluateEvery = steps,
        Device = setup.Device,
        Workers = setup.Workers,
        Precision = setup.Precision,
        Unfused = !setup.FusesOperators,
        Resolved = setup.Resolved,
        Seed = seed,
        Grace = GraceSeconds,
        RunDirectory = folder.PathOf($"run-{started}"),
    };
}
