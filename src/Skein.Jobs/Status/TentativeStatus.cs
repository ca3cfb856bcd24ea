namespace Skein.Jobs.Status;

/// <summary>Hides the previous run's status during long work that may still end in a refusal.</summary>
internal static class TentativeStatus
{
    /// <summary>Shows <c>running</c> during the work, and restores the previous status if the job is refused.</summary>
    public static void Run(StatusFile? file, Action work)
    {
        if (file is null || ReadEndedRun(file) is not { } previous)
        {
            work();
            return;
        }

        try
        {
            using var heartbeat = new StatusHeartbeat(file, static () => 0);
            work();
        }
        catch (UsageException)
        {
            file.Restore(previous);
            throw;
        }
    }

    private static RunStatus? ReadEndedRun(StatusFile file)
    {
        try
        {
            return file.Store.Read() is { State: not RunStanding.Running } ended ? ended : null;
        }
        catch (Exception error) when (StatusFile.IsStorageError(error))
        {
            return null;
        }
    }
}
