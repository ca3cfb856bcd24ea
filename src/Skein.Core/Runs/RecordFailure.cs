using Skein.Core.Notices;

namespace Skein.Core.Runs;

/// <summary>Turns a failed write of a run's metrics or logs into a warning, because training is worth more than its records.</summary>
internal static class RecordFailure
{
    public static bool Matches(Exception error) => error is IOException or UnauthorizedAccessException;

    /// <summary>Runs a write, and warns if it fails.</summary>
    public static void Tolerate(Action write)
    {
        try
        {
            write();
        }
        catch (Exception error) when (Matches(error))
        {
            Warn(error);
        }
    }

    public static void Warn(Exception error) =>
        NoticeLog.Raise(NoticeCode.Storage, $"the run's records may have a gap, and the job continues: {error.Message}");
}
