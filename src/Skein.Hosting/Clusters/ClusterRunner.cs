namespace Skein.Hosting.Clusters;

/// <summary>Submits and follows jobs on any back end, as <c>skein submit</c> does. Immutable and thread-safe.</summary>
/// <param name="Backend">The engine.</param>
public sealed record ClusterRunner(IClusterBackend Backend)
{
    private static readonly TimeSpan LogDrain = TimeSpan.FromSeconds(30);

    /// <summary>Receives each line of the job's output. Default: standard output. Null does not read the output.</summary>
    public Action<string>? Output { get; init; } = Console.WriteLine;

    /// <summary>Receives a line for the submission and for each change of status. Default: standard error.</summary>
    public Action<string> Progress { get; init; } = Console.Error.WriteLine;

    /// <summary>Where jobs are recorded for <c>skein jobs</c>. Default: the user's registry. Null records nothing.</summary>
    internal JobRegistry? Registry { get; init; } = JobRegistry.Default;

    /// <summary>Submits a job, follows it to its end and cleans up. A job with <see cref="ClusterJob.Detach"/> is only submitted.</summary>
    /// <param name="job">The job.</param>
    /// <param name="cancellationToken">Cancels the job; the result is then <see cref="JobState.Cancelled"/>.</param>
    /// <returns>The job with its final status, or without one if it is detached.</returns>
    /// <exception cref="ClusterException">The job was refused, or the cluster could not be reached.</exception>
    /// <exception cref="OperationCanceledException">The token was cancelled before the job was submitted.</exception>
    public async Task<JobRecord> RunAsync(ClusterJob job, CancellationToken cancellationToken = default)
    {
        SubmittedJob submitted = await SubmitAsync(job, cancellationToken).ConfigureAwait(false);
        return new JobRecord(submitted, job.Detach ? null : await FollowAsync(submitted, cancellationToken).ConfigureAwait(false));
    }

    /// <summary>Submits a job and records it.</summary>
    /// <exception cref="ClusterException">The job was refused, or the cluster could not be reached.</exception>
    public async Task<SubmittedJob> SubmitAsync(ClusterJob job, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(job);
        job.Validate();
        SubmittedJob submitted = await Backend.SubmitAsync(job, cancellationToken).ConfigureAwait(false);
        Record(new JobRecord(submitted));
        Progress($"submitted job {submitted.Name} ({submitted.Backend} {submitted.Id})");
        return submitted;
    }

    /// <summary>Prints a job's output and status until it ends, then cleans up.</summary>
    /// <param name="job">The job.</param>
    /// <param name="cancellationToken">Cancels the job; the result is then <see cref="JobState.Cancelled"/>.</param>
    /// <exception cref="ClusterException">The cluster could not be reached. The job may still be running.</exception>
    public async Task<JobStatus> FollowAsync(SubmittedJob job, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(job);
        // Not the caller's token: a cancelled job still prints that it has saved.
        using var stopLogs = new CancellationTokenSource();
        Task logs = Output is null ? Task.CompletedTask : CopyLogsAsync(job, Output, stopLogs.Token);
        JobStatus? result = null;
        try
        {
            result = await WatchAsync(job, cancellationToken).ConfigureAwait(false);
        }
        catch (OperationCanceledException) when (cancellationToken.IsCancellationRequested)
        {
            Progress($"cancelling job {job.Name}");
            await Backend.CancelAsync(job, CancellationToken.None).ConfigureAwait(false);
            result = new JobStatus(JobState.Cancelled);
        }
        finally
        {
            stopLogs.CancelAfter(result is null ? TimeSpan.Zero : LogDrain);
            await logs.ConfigureAwait(false);
        }

        if (result.State is JobState.Unknown) return result;
        Record(new JobRecord(job, result));
        try
        {
            await Backend.CancelAsync(job, CancellationToken.None).ConfigureAwait(false);
        }
        catch (ClusterException error)
        {
            Progress($"job {job.Name} has ended, but run skein jobs cancel {job.Name} to clean up: {error.Message}");
        }

        return result;
    }

    /// <summary>Returns a job's current status, and records it if the job has ended.</summary>
    /// <exception cref="ClusterException">The cluster could not be reached.</exception>
    public async Task<JobStatus> GetStatusAsync(SubmittedJob job, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(job);
        JobRecord? known = Registry?.Find(job.Name);
        if (known is { Result: { } result } && known.Job.Id == job.Id) return result;
        JobStatus status = await Backend.WatchAsync(job, cancellationToken).FirstAsync(cancellationToken).ConfigureAwait(false);
        if (status is { IsFinal: true, State: not JobState.Unknown } && known?.Job.Id == job.Id) Record(new JobRecord(job, status));
        return status;
    }

    /// <summary>Cancels a job and cleans up. A job that has already ended keeps its result.</summary>
    /// <exception cref="ClusterException">The cluster could not be reached.</exception>
    public async Task<JobStatus> CancelAsync(SubmittedJob job, CancellationToken cancellationToken = default)
    {
        JobStatus status = await GetStatusAsync(job, cancellationToken).ConfigureAwait(false);
        using var stopLogs = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        Task logs = Backend is IDiscardsLogs ? CopyLogsAsync(job, static _ => { }, stopLogs.Token) : Task.CompletedTask;
        try
        {
            // A running job is read while it stops, because it still prints that it has saved.
            if (status.IsFinal) await Task.WhenAny(logs, Task.Delay(LogDrain, stopLogs.Token)).ConfigureAwait(false);
            await Backend.CancelAsync(job, cancellationToken).ConfigureAwait(false);
            await Task.WhenAny(logs, Task.Delay(LogDrain, stopLogs.Token)).ConfigureAwait(false);
        }
        finally
        {
            await stopLogs.CancelAsync().ConfigureAwait(false);
            await logs.ConfigureAwait(false);
        }

        if (status.IsFinal) return status;
        status = new JobStatus(JobState.Cancelled) { Restarts = status.Restarts };
        Record(new JobRecord(job, status));
        return status;
    }

    /// <summary>Passes on a job's output: from the cluster, or else from the copy that was made before the job was removed.</summary>
    /// <returns>Whether there was any.</returns>
    internal async Task<bool> ReadLogsAsync(SubmittedJob job, bool follow, Action<string> output, CancellationToken cancellationToken)
    {
        string? copy = Registry?.LogOf(job) is { } path && File.Exists(path) && Registry.Find(job.Name)?.Job.Id == job.Id ? path : null;
        bool hasLines = false;
        try
        {
            await PassOnAsync(Backend.ReadLogsAsync(job, follow, cancellationToken)).ConfigureAwait(false);
        }
        catch (ClusterException error) when (!hasLines && copy is not null)
        {
            Progress($"{error.Message}; printing the output that was copied earlier");
        }

        if (!hasLines && copy is not null) await PassOnAsync(File.ReadLinesAsync(copy, cancellationToken)).ConfigureAwait(false);
        return hasLines;

        async Task PassOnAsync(IAsyncEnumerable<string> lines)
        {
            await foreach (string line in lines.ConfigureAwait(false))
            {
                hasLines = true;
                output(line);
            }
        }
    }

    private async Task<JobStatus> WatchAsync(SubmittedJob job, CancellationToken cancellationToken)
    {
        JobStatus? last = null;
        await foreach (JobStatus status in Backend.WatchAsync(job, cancellationToken).ConfigureAwait(false))
        {
            if (status.IsFinal) return status;
            if (status != last) Progress($"job {job.Name} is {status}");
            last = status;
        }

        cancellationToken.ThrowIfCancellationRequested();
        throw ClusterException.Temporary($"lost track of job {job.Name}, which may still be running: see skein jobs status {job.Name}");
    }

    private async Task CopyLogsAsync(SubmittedJob job, Action<string> output, CancellationToken cancellationToken)
    {
        StreamWriter? copy = null;
        bool isFirst = true;
        try
        {
            await foreach (string line in Backend.ReadLogsAsync(job, follow: true, cancellationToken).ConfigureAwait(false))
            {
                output(line);
                // Only now, so that a job whose output is gone keeps its earlier copy.
                if (isFirst && Backend is IDiscardsLogs) copy = TryCreateLog(job);
                isFirst = false;
                if (copy is not null) await copy.WriteLineAsync(line).ConfigureAwait(false);
            }
        }
        catch (OperationCanceledException) when (cancellationToken.IsCancellationRequested)
        {
            // The job has ended, and the rest of its log did not arrive in time.
        }
        catch (Exception error) when (error is ClusterException or IOException)
        {
            Progress($"cannot follow the output of job {job.Name}: {error.Message}");
        }
        finally
        {
            // A full disk must not hide the job's result.
            if (copy is not null) await copy.DisposeAsync().AsTask().ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }
    }

    private StreamWriter? TryCreateLog(SubmittedJob job)
    {
        if (Registry?.LogOf(job) is not { } path) return null;
        try
        {
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            var exclusive = new FileStreamOptions { Mode = FileMode.Create, Access = FileAccess.Write, Share = FileShare.None };
            return new StreamWriter(SystemFiles.Current.CreatePrivate(path, exclusive));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // Another skein is following the job and makes the copy, or the registry is read-only, which Record reports.
            return null;
        }
    }

    // The job runs whether or not it can be recorded, so a read-only home must not abandon it.
    private void Record(JobRecord record)
    {
        try
        {
            Registry?.Save(record);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            Progress($"cannot record job {record.Job.Name} for skein jobs: {error.Message}");
        }
    }
}
