using Skein.Collectives.Rendezvous;
using Skein.Jobs.Status;

namespace Skein.Jobs.Workers;

/// <summary>Records in <c>status.json</c> that a worker has saved or failed. <see cref="RunPublisher"/> records its success.</summary>
internal static class WorkerOutcome
{
    /// <summary>Runs a worker's job, and records how it ends.</summary>
    public static async Task<JobResult> RecordAsync(ValidatedJob options, Func<Task<JobResult>> work)
    {
        WorkerStatus status = options.Context.Status;
        // Now, so that the launcher can record a worker that is killed while it reads the data.
        if (options.Strategy.Traits.HasRunDirectory && CheckpointSettings.RunOf(options.RunDirectory) is { } run)
        {
            ProcessGroupOptions place = LauncherEnvironment.Read();
            WorkerRole role = options.Strategy.Traits.NeedsEveryWorker ? WorkerRole.Starting : WorkerRole.Dispensable;
            status.Enter(new(Locate(options, place, run)), place, role);
        }

        // A job that ignores a signal is ended by Environment.Exit.
        AppDomain.CurrentDomain.ProcessExit += OnExit;
        try
        {
            JobResult result = await work();
            if (result.ExitCode == ExitCodes.Saved) status.Save();
            else if (result.ExitCode != ExitCodes.Done) status.Fail(StatusFile.Interrupted);
            if (result.ExitCode != ExitCodes.Done) AnnounceStop();
            return result;
        }
        catch (Exception error)
        {
            status.Fail(error is OperationCanceledException ? StatusFile.Interrupted : Messages.Describe(error));
            throw;
        }
        finally
        {
            AppDomain.CurrentDomain.ProcessExit -= OnExit;
        }

        void OnExit(object? sender, EventArgs arguments)
        {
            status.Fail(StatusFile.Interrupted);
            AnnounceStop();
        }

        // Skein's launcher does that for its workers.
        void AnnounceStop()
        {
            bool speaks = WorkerReport.LauncherFile is null && LaunchSettings.SpeaksForJob;
            if (speaks && status.ResumableRun is { } stopped) options.Context.Stopped?.Invoke(stopped);
        }
    }

    /// <summary>Returns where a job keeps its status, given this node's run directory.</summary>
    public static StatusPlace Locate(ValidatedJob options, ProcessGroupOptions place, string directory)
    {
        // The launcher reads this too, and it may have set the variable for its workers only.
        string? endpoint = options.Spec.S3Endpoint ?? Environment.GetEnvironmentVariable("AWS_ENDPOINT_URL_S3");
        return new(Path.GetFullPath(directory), options.Context.Status.NameJob(place), options.RunUrl, endpoint is "" ? null : endpoint);
    }
}
