using Skein.Jobs.RemoteRuns;
using Skein.Jobs.Status;

namespace Skein.Jobs.Workers;

/// <summary>
/// Shows a run to the outside, on rank 0: keeps its status at <c>running</c>, and in the end commits the model and records <c>done</c>.
/// </summary>
internal sealed class RunPublisher : IDisposable
{
    private readonly StatusFile file;
    private readonly WorkerStatus status;
    private readonly BucketResults? bucket;
    private readonly StatusHeartbeat heartbeat;
    private bool? replacesPreviousRun;

    /// <summary>Starts the heartbeats. Call it once the run directory has this job's <c>job.json</c>.</summary>
    public RunPublisher(StatusFile file, WorkerStatus status)
    {
        this.file = file;
        this.status = status;
        if (file.Store.Bucket is { } storage) bucket = new(file.Place.Directory, storage);
        heartbeat = new(file, () => status.Step, bucket is null ? null : WithdrawPreviousRun);
    }

    /// <summary>Makes the model and the summary in the run directory the run's results. Blocks until a bucket has them.</summary>
    /// <exception cref="IOException">The upload failed. The bucket still has a whole model, if it had one.</exception>
    public void Commit()
    {
        if (bucket is not null)
        {
            try
            {
                file.ConfirmOwnership();
                bucket.Commit();
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                throw new IOException($"the model could not be uploaded to {file.Place.Url}: {error.Message}", error);
            }
        }

        file.Finish(status.Step);
        status.Finish();
    }

    /// <summary>Records that the job has failed, because its model must not replace the earlier one.</summary>
    public void Reject(string reason)
    {
        file.Fail(status.Step, reason, replacesPreviousRun: true);
        status.Reject(reason);
    }

    public void Dispose() => heartbeat.Dispose();

    private void WithdrawPreviousRun()
    {
        // An earlier rank 0 of this job may have done it, and may even have committed the model.
        replacesPreviousRun ??= !file.Continues || file.Store.Read()?.Job != file.Place.Job;
        if (replacesPreviousRun.Value) bucket!.WithdrawSummary();
    }
}
