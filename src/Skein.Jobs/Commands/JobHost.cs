using Microsoft.Extensions.Logging.Abstractions;
using Skein.Core;

namespace Skein.Jobs.Commands;

/// <summary>Applies a <see cref="JobRunner"/>'s settings for messages, progress and signals to all code that a job runs.</summary>
internal static class JobHost
{
    private static readonly AsyncLocal<IProgress<JobProgress>?> Progress = new();
    private static readonly AsyncLocal<bool> DropsMessages = new();

    /// <summary>Applies the settings until the calling async method returns.</summary>
    /// <returns>The destination of the job's messages; null for the console.</returns>
    public static JobLog? Enter(HostSettings host)
    {
        JobLog? log = host.UseConsole ? null : new(host.Logger, host.Explain);
        HostProcess.Enter(log is null ? null : log.Write, host.HandleSignals);
        Progress.Value = host.Progress;
        DropsMessages.Value = host is { UseConsole: false, Logger: NullLogger };
        return log;
    }

    public static void Report(JobProgress progress) => Progress.Value?.Report(progress);

    /// <summary>Raises a notice that must be seen, so it goes to standard error if the runner has no logger.</summary>
    public static void RaiseAlways(Notice notice)
    {
        notice = notice with { Text = LocalPath.HidePasswords(notice.Text) };
        string level = notice.Level == NoticeLevel.Note ? Notice.NotePrefix : Notice.WarningPrefix;
        if (DropsMessages.Value && !NoticeLog.All.Contains(notice)) Console.Error.WriteLine(Messages.Prefix + level + notice.Text);
        NoticeLog.Raise(notice);
    }
}
