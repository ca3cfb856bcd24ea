using Skein.Collectives.Rendezvous;

namespace Skein.Jobs.Status;

/// <summary>A worker process's part in <c>status.json</c>, through all its generations: its step, and how it ends. Thread-safe.</summary>
internal sealed class WorkerStatus
{
    private static readonly string Unnamed = new ProcessGroupOptions().JobId;

    private readonly Lock gate = new();
    private readonly string processName = Guid.NewGuid().ToString("N");
    private WorkerReport? report;
    private StatusFile? file;
    private bool recordsFailure;
    private long step;

    /// <summary>The last completed step.</summary>
    public long Step { get => Interlocked.Read(ref step); set => Interlocked.Exchange(ref step, value); }

    /// <summary>The status; null until <see cref="Enter"/>.</summary>
    public StatusFile? File => Volatile.Read(ref file);

    /// <inheritdoc cref="WorkerReport.FindResumableRun"/>
    public string? ResumableRun => Volatile.Read(ref report)?.FindResumableRun();

    /// <summary>Returns the name by which the status tells this job from others.</summary>
    public string NameJob(ProcessGroupOptions place) => LauncherEnvironment.HasRank() || place.JobId != Unnamed ? place.JobId : processName;

    /// <summary>Notes where the status is, and tells the launcher. Changes no file of the run.</summary>
    /// <param name="status">The status.</param>
    /// <param name="place">This worker's place in the job.</param>
    /// <param name="role">What this worker is to the run.</param>
    public void Enter(StatusFile status, ProcessGroupOptions place, WorkerRole role)
    {
        lock (gate)
        {
            // Workers that are threads share this object, and rank 0 speaks for them.
            if (report is { OwnsRun: true } && report.Rank != place.Rank) return;
            file = status;
            report = new(place.Rank, status.Place) { OwnsRun = role == WorkerRole.Owner, IsDispensable = role == WorkerRole.Dispensable };
            // The ranks of a refused job without a name could not tell their status from that of the job that holds the directory.
            bool knowsJob = role != WorkerRole.Starting || status.Place.Job != Unnamed;
            recordsFailure = WorkerReport.LauncherFile is null && place.Elastic is null && !report.IsDispensable && knowsJob;
            report.Send();
        }
    }

    /// <summary>Lets even a dispensable worker record its save, because it has made it for the whole job.</summary>
    public void MarkSavedAlone()
    {
        lock (gate)
        {
            if (report is not null) report = report with { IsDispensable = false };
        }
    }

    /// <summary>Records that this worker has stopped with a checkpoint of <see cref="Step"/>.</summary>
    public void Save()
    {
        lock (gate)
        {
            if (report is not { IsDispensable: false }) return;
            report = report with { Step = Step, IsSaved = true };
            report.Send();
            // A launcher also sends SIGTERM after a failure, so it decides.
            if (WorkerReport.LauncherFile is null) file!.Save(Step);
        }
    }

    /// <summary>Tells the launcher that the model is committed, so that a stop which arrives now does not count.</summary>
    public void Finish()
    {
        lock (gate)
        {
            report = report! with { IsDone = true };
            report.Send();
        }
    }

    /// <summary>Tells the launcher that the model was rejected, which fails the job however its workers end.</summary>
    public void Reject(string reason)
    {
        lock (gate)
        {
            report = report! with { Rejection = LocalPath.HidePasswords(reason) };
            report.Send();
        }
    }

    /// <summary>Records this worker's error if it ends the job, or leaves that decision to the launcher.</summary>
    public void Fail(string message)
    {
        lock (gate)
        {
            if (report is null) return;
            (report with { Step = Step, Error = LocalPath.HidePasswords(message) }).Send();
            if (recordsFailure) file!.Fail(Step, message, replacesPreviousRun: report.OwnsRun);
        }
    }
}

/// <summary>What a worker is to its run.</summary>
internal enum WorkerRole
{
    /// <summary>The job may still be refused.</summary>
    Starting,

    /// <summary>Rank 0, which has taken the run directory over.</summary>
    Owner,

    /// <summary>Another rank of a process group.</summary>
    Member,

    /// <summary>A worker that the job may outlive, such as one of parameter servers.</summary>
    Dispensable,
}
