namespace Skein.Jobs.Status;

/// <summary>
/// One process's access to a job's <c>status.json</c>, with the rules by which several processes share it: nothing replaces the job's
/// <c>done</c>, and <c>failed</c> does not replace its <c>saved</c> or an earlier error. A failure to write never fails the job.
/// Thread-safe.
/// </summary>
internal sealed class StatusFile(StatusPlace place)
{
    /// <inheritdoc cref="RunEnding.Interrupted"/>
    public const string Interrupted = RunEnding.Interrupted;

    private readonly Lock gate = new();
    private bool hasTakenOver, hasEnded;

    public StatusPlace Place => place;

    public StatusStore Store { get; } = new(place);

    /// <summary>Whether other processes of this job have written the status before, as an earlier rank 0 of an elastic job has.</summary>
    public bool Continues { get; init; }

    /// <summary>The longest pause between two heartbeats. A versioned bucket keeps every one.</summary>
    public TimeSpan LongestPause => TimeSpan.FromSeconds(place.Url is null ? 2 : 30);

    /// <summary>Returns whether an error concerns only the status file.</summary>
    public static bool IsStorageError(Exception error) =>
        error is IOException or UnauthorizedAccessException or InvalidDataException or UsageException;

    /// <summary>Records that the job is running. The first call replaces the previous run's status.</summary>
    /// <exception cref="IOException">The status cannot be written.</exception>
    public void Beat(long step)
    {
        lock (gate)
        {
            if (hasEnded) return;
            Store.Update(stored => MayBeat(stored) ? Create(RunStanding.Running, step, "training") : null);
            hasTakenOver = true;
        }
    }

    /// <summary>Throws if another job has begun in the directory, as it can while this one is cut off from a bucket.</summary>
    /// <exception cref="IOException">Another job has begun, or the status cannot be read.</exception>
    public void ConfirmOwnership()
    {
        lock (gate)
        {
            if (!hasTakenOver || Store.Read(isPatient: true) is not { } stored || IsOwn(stored)) return;
        }

        throw new IOException($"another job has taken over {place.Url} while this one was cut off: choose another --run-dir");
    }

    /// <summary>Records that the model is committed.</summary>
    public void Finish(long step, string message = "the model is stored") =>
        End(_ => Create(RunStanding.Done, step, message), isPatient: true);

    /// <summary>Records that the job has stopped with a checkpoint.</summary>
    public void Save(long step) => End(stored =>
    {
        bool isRecorded = stored is { State: RunStanding.Saved } && stored.Step == step;
        bool isSettled = IsOwn(stored) && (isRecorded || stored!.State == RunStanding.Done);
        if (isSettled || IsOfLiveRival(stored)) return null;
        return Create(RunStanding.Saved, step, "stopped and saved: rerun with --resume to continue");
    });

    /// <summary>Records the error that has ended the job.</summary>
    /// <param name="step">The last step that this process knows of.</param>
    /// <param name="message">The error.</param>
    /// <param name="replacesPreviousRun">False if the job may have been refused, and must then change no file.</param>
    /// <param name="onlyIfSilent">Whether the job may live on elsewhere, so that only missing heartbeats show its end.</param>
    public void Fail(long step, string message, bool replacesPreviousRun, bool onlyIfSilent = false) => End(stored =>
    {
        bool isOpen = IsOwn(stored) ? stored!.State == RunStanding.Running : replacesPreviousRun && !IsOfLiveRival(stored);
        if (!isOpen || (onlyIfSilent && IsLive(stored))) return null;
        return Create(RunStanding.Failed, IsOwn(stored) ? Math.Max(step, stored!.Step) : step, message);
    });

    /// <summary>Puts the previous run's status back, because the job is refused.</summary>
    public void Restore(RunStatus previous) => End(stored => IsOwn(stored) ? previous : null);

    private bool IsOwn(RunStatus? stored) => stored?.Job == place.Job;

    private bool IsLive(RunStatus? stored) => stored is { State: RunStanding.Running }
        && TimeProvider.System.GetUtcNow().UtcDateTime - stored.Updated < (2 * LongestPause) + TimeSpan.FromSeconds(10);

    private bool IsOfLiveRival(RunStatus? stored) => !IsOwn(stored) && IsLive(stored);

    private bool MayBeat(RunStatus? stored)
    {
        // A scheduler may give every night's job the same name.
        if (stored is null || !(hasTakenOver || Continues)) return true;
        return IsOwn(stored) ? stored.State != RunStanding.Done : !hasTakenOver;
    }

    private RunStatus Create(RunStanding state, long step, string message) =>
        new(state, step, TimeProvider.System.GetUtcNow().UtcDateTime, LocalPath.HidePasswords(RunUrl.Show(message)), place.Job);

    private void End(Func<RunStatus?, RunStatus?> change, bool isPatient = false)
    {
        lock (gate)
        {
            if (hasEnded) return;
            hasEnded = true;
            try
            {
                Store.Update(change, isPatient);
            }
            catch (Exception error) when (IsStorageError(error))
            {
                // After a failure, the job's own error is the one to report.
                if (isPatient) Messages.Warn(NoticeCode.Storage, $"the run is complete, but {RunFiles.Status} is not: {error.Message}");
            }
        }
    }
}
