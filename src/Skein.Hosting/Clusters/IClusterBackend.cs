namespace Skein.Hosting.Clusters;

/// <summary>
/// An engine that runs jobs, such as Slurm. <see cref="ClusterRunner"/> combines these operations as <c>skein submit</c> does.
/// Implementations are thread-safe, and report failures as <see cref="ClusterException"/>.
/// </summary>
public interface IClusterBackend
{
    /// <summary>Returns the script or manifests that <see cref="SubmitAsync"/> would submit, without the secret. Changes nothing.</summary>
    string Describe(ClusterJob job);

    /// <summary>Generates the job's secret and submits the job. A failed or cancelled submission leaves nothing behind.</summary>
    Task<SubmittedJob> SubmitAsync(ClusterJob job, CancellationToken cancellationToken = default);

    /// <summary>Yields the current status at once, then each change, and ends after a final status.</summary>
    IAsyncEnumerable<JobStatus> WatchAsync(SubmittedJob job, CancellationToken cancellationToken = default);

    /// <summary>Yields the lines of the job's output from its start.</summary>
    /// <param name="job">The job.</param>
    /// <param name="follow">Whether to continue, across restarts, until the job has ended.</param>
    /// <param name="cancellationToken">Stops reading.</param>
    IAsyncEnumerable<string> ReadLogsAsync(SubmittedJob job, bool follow, CancellationToken cancellationToken = default);

    /// <summary>
    /// Stops the job with SIGTERM if it still runs, so that it never restarts, and removes what the submission created except for
    /// results and log files. It is also the clean-up of a finished job, and may be called repeatedly.
    /// </summary>
    Task CancelAsync(SubmittedJob job, CancellationToken cancellationToken = default);

    /// <summary>Lists the Skein jobs that the engine knows, including those submitted from other machines.</summary>
    Task<IReadOnlyList<SubmittedJob>> ListAsync(CancellationToken cancellationToken = default);

    /// <summary>Returns whether the files that a job writes below an absolute path outlive the job.</summary>
    internal bool KeepsFiles(string directory) => true;
}

/// <summary>A back end whose clean-up removes a job's output, so that <see cref="ClusterRunner"/> keeps a copy.</summary>
internal interface IDiscardsLogs;

/// <summary>Identifies a job on a back end, also in a later process. Holds no secret. Immutable.</summary>
/// <param name="Backend">The back end's name in <c>skein submit</c>, such as <c>slurm</c>.</param>
/// <param name="Name">The <see cref="ClusterJob.Name"/>.</param>
/// <param name="Id">The engine's identifier, such as a Slurm job ID or a Kubernetes UID.</param>
public sealed record SubmittedJob(string Backend, string Name, string Id)
{
    /// <summary>What the back end needs to find the job again, such as a namespace or hosts.</summary>
    public IReadOnlyDictionary<string, string> Details { get; init; } = new Dictionary<string, string>();

    /// <summary>The time of submission.</summary>
    public DateTimeOffset SubmittedAt { get; init; } = DateTimeOffset.UtcNow;
}

/// <summary>The phase of a submitted job.</summary>
public enum JobState
{
    /// <summary>Waiting for resources, at first or between attempts.</summary>
    Pending,

    /// <summary>Running.</summary>
    Running,

    /// <summary>Ended with exit code 0.</summary>
    Succeeded,

    /// <summary>Ended with an error.</summary>
    Failed,

    /// <summary>Cancelled or deleted.</summary>
    Cancelled,

    /// <summary>The cluster no longer knows the job, or never did. This is not recorded as the job's result.</summary>
    Unknown,
}

/// <summary>The status of a submitted job at one moment. Immutable.</summary>
/// <param name="State">The phase.</param>
/// <param name="Reason">Why the job is pending or has failed, in one line; null if there is nothing to add.</param>
public sealed record JobStatus(JobState State, string? Reason = null)
{
    /// <summary>
    /// The program's exit code; null until the job has ended, and for an unknown job. Unless it is set, it is 0, 1 or 130 for a job that
    /// succeeded, failed or was cancelled.
    /// </summary>
    public int? ExitCode
    {
        get => field ?? State switch { JobState.Succeeded => 0, JobState.Failed => 1, JobState.Cancelled => 130, _ => null };
        init;
    }

    /// <summary>How often the job was requeued or its pods were replaced.</summary>
    public int Restarts { get; init; }

    /// <summary>Whether the job has ended or cannot be found, so that there is nothing to wait for.</summary>
    public bool IsFinal => State is not (JobState.Pending or JobState.Running);

    /// <summary>The cause of a failure that the cluster itself has seen; null if only the program knows it.</summary>
    internal Core.FailureCause? Cause { get; init; }

    /// <summary>Returns the status of a job that the cluster has ended or lost.</summary>
    internal static JobStatus Failed(Core.FailureCause cause, string reason) => new(JobState.Failed, reason) { Cause = cause };

    /// <summary>Returns the status in words, such as <c>failed with exit code 2</c>.</summary>
    public override string ToString() => State.ToString().ToLowerInvariant()
        + (State is JobState.Failed ? $" with exit code {ExitCode}" : "")
        + (Restarts > 0 ? $" after {Plural.Count(Restarts, "restart")}" : "")
        + (Reason is null ? "" : $": {Reason}");
}
