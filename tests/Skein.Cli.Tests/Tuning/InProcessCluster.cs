using Skein.Hosting.Clusters;
using Skein.Jobs.Tuning;

namespace Skein.Cli.Tests.Tuning;

/// <summary>A back end that runs each submitted command to its end in this process, one at a time.</summary>
internal sealed class InProcessCluster : IClusterBackend
{
    private readonly Dictionary<string, (int ExitCode, string[] Log)> results = [];

    public List<ClusterJob> Submitted { get; } = [];

    /// <summary>Maps the tuner's arguments to those that a node sees.</summary>
    public Func<string, string> OnNode { get; init; } = static argument => argument;

    /// <summary>Called once a job has run; it may throw.</summary>
    public Action<ClusterJob> Ran { get; set; } = static _ => { };

    public JobTuner Tuner => new() { Cluster = new ClusterRunner(this) { Registry = null, Progress = static _ => { } } };

    public string Describe(ClusterJob job) => job.Name;

    public async Task<SubmittedJob> SubmitAsync(ClusterJob job, CancellationToken cancellationToken = default)
    {
        Submitted.Add(job);
        (int code, string[] output, string[] errors) = await InProcess.RunAsync([.. job.Arguments.Select(OnNode)]);
        results[job.Name] = (code, [.. errors.Concat(output).Select(static line => $"node-0: {line}")]);
        Ran(job);
        return new SubmittedJob("test", job.Name, job.Name);
    }

    public IAsyncEnumerable<JobStatus> WatchAsync(SubmittedJob job, CancellationToken cancellationToken = default) =>
        new[] { new JobStatus(results[job.Name].ExitCode == 0 ? JobState.Succeeded : JobState.Failed) }.ToAsyncEnumerable();

    public IAsyncEnumerable<string> ReadLogsAsync(SubmittedJob job, bool follow, CancellationToken cancellationToken = default) =>
        results[job.Name].Log.ToAsyncEnumerable();

    public Task CancelAsync(SubmittedJob job, CancellationToken cancellationToken = default) => Task.FromResult(results.Remove(job.Name));

    public Task<IReadOnlyList<SubmittedJob>> ListAsync(CancellationToken cancellationToken = default) =>
        Task.FromResult<IReadOnlyList<SubmittedJob>>([.. results.Keys.Select(static name => new SubmittedJob("test", name, name))]);
}
