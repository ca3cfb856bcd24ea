using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Files;
using Skein.Core;

namespace Skein.Jobs;

/// <summary>Applies a <see cref="JobRunner"/>'s settings for messages, progress and signals to all code that a job runs.</summary>
internal static class JobHost
{
    private static readonly AsyncLocal<IProgress<JobProgress>?> Progress = new();
    private static readonly AsyncLocal<bool> DropsMessages = new();

    /// <summary>Applies the settings until the calling async method returns.</summary>
    /// <returns>The destination of the job's messages; null for the console.</returns>
    public static JobLog? Enter(JobRunner runner)
    {
        JobLog? log = runner.UseConsole ? null : new(runner.Logger, runner.Explain);
        HostProcess.Enter(log is null ? null : log.Write, runner.HandleSignals);
        Progress.Value = runner.Progress;
        DropsMessages.Value = runner is { UseConsole: false, Logger: NullLogger };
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
