using Skein.Core;
using Skein.Hosting.Clusters;
using Skein.Jobs.Commands;
using Skein.Jobs.Tuning;

namespace Skein.Cli.Tests.Tuning;

/// <summary>A back end that runs each submitted command to its end in this process, one at a time.</summary>
internal sealed class InProcessCluster : IClusterBackend
{
    private readonly Dictionary<string, (JobStatus Status, string[] Log)> results = [];

    public List<ClusterJob> Submitted { get; } = [];

    /// <summary>Maps the tuner's arguments to those that a node sees.</summary>
    public Func<string, string> OnNode { get; init; } = static argument => argument;

    /// <summary>Called once a job has run; it may throw.</summary>
    public Action<ClusterJob> Ran { get; set; } = static _ => { };

    /// <summary>Returns the error with which a submission is refused, or null.</summary>
    public Func<ClusterJob, ClusterException?> Refuses { get; set; } = static _ => null;

    /// <summary>Returns the status and the last line of a job that ends without training, or null.</summary>
    public Func<ClusterJob, (JobStatus Status, string? Error)?> Ends { get; set; } = static _ => null;

    /// <summary>Called when a job's status is asked for; it may throw.</summary>
    public Action Watched { get; set; } = static () => { };

    public JobTuner Tuner => new()
    {
        Cluster = new ClusterRunner(this) { Registry = null, Progress = static _ => { } },
        FirstPause = TimeSpan.Zero,
        SkipDefaults = true,
    };

    public string Describe(ClusterJob job) => job.Name;

    public async Task<SubmittedJob> SubmitAsync(ClusterJob job, CancellationToken cancellationToken = default)
    {
        if (Refuses(job) is { } refusal) throw refusal;
        Submitted.Add(job);
        if (Ends(job) is var (status, error))
        {
            results[job.Name] = (status, error is null ? [] : [$"node-0: {error}"]);
        }
        else
        {
            // The node shares this process, but its messages belong in its log and not in the tuner's.
            JobHost.Enter(new() { UseConsole = true });
            Environment.SetEnvironmentVariable(OutputLine.Variable, job.Environment[OutputLine.Variable]);
            using var reset = new OnDispose(static () => Environment.SetEnvironmentVariable(OutputLine.Variable, null));
            Environment.SetEnvironmentVariable(JobSpec.StoredVariable, job.Environment.GetValueOrDefault(JobSpec.StoredVariable));
            using var forget = new OnDispose(static () => Environment.SetEnvironmentVariable(JobSpec.StoredVariable, null));
            string[] resume = job.Resume ? ["--resume"] : [];
            (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. job.Arguments.Select(OnNode), .. resume]);
            results[job.Name] = (
                new JobStatus(code == 0 ? JobState.Succeeded : JobState.Failed) { ExitCode = code },
                [.. errors.Concat(output).Select(static line => $"node-0: {line}")]);
        }

        Ran(job);
        return new SubmittedJob("test", job.Name, job.Name);
    }

    public IAsyncEnumerable<JobStatus> WatchAsync(SubmittedJob job, CancellationToken cancellationToken = default)
    {
        Watched();
        return new[] { results[job.Name].Status }.ToAsyncEnumerable();
    }

    public IAsyncEnumerable<string> ReadLogsAsync(SubmittedJob job, bool follow, CancellationToken cancellationToken = default) =>
        results[job.Name].Log.ToAsyncEnumerable();

    public Task CancelAsync(SubmittedJob job, CancellationToken cancellationToken = default) => Task.FromResult(results.Remove(job.Name));

    public Task<IReadOnlyList<SubmittedJob>> ListAsync(CancellationToken cancellationToken = default) =>
        Task.FromResult<IReadOnlyList<SubmittedJob>>([.. results.Keys.Select(static name => new SubmittedJob("test", name, name))]);
}
