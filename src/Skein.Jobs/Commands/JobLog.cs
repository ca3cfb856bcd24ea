using Microsoft.Extensions.Logging;
using Skein.Core;

namespace Skein.Jobs.Commands;

/// <summary>Turns the lines of one job's output into a logger's events.</summary>
/// <param name="logger">Receives the events.</param>
/// <param name="explain">Rewords each message.</param>
internal sealed class JobLog(ILogger logger, Func<string, string> explain)
{
    private readonly NoticeLog logged = new();
    private readonly Func<string, string> forCaller = LibraryBoundary.ForCaller;

    /// <summary>Logs a line at the level of its kind.</summary>
    public void Write(string line)
    {
        if (NoticeTag.Parse(line) is { } notice)
        {
            logged.Add(notice);
            Write(notice);
            return;
        }

        (LineKind kind, string text) = Messages.Read(line);
        LogLevel level = kind == LineKind.Progress ? LogLevel.Information : Enum.Parse<LogLevel>(kind.ToString());
        if (logger.IsEnabled(level)) logger.Log(level, "{Text}", forCaller(explain(text)));
    }

    /// <summary>Logs the notices that no line has carried: those of ranks whose output is not shown.</summary>
    public void WriteRemaining(IEnumerable<Notice>? notices)
    {
        foreach (Notice notice in notices ?? [])
        {
            if (logged.Add(notice)) Write(notice);
        }
    }

    private void Write(Notice notice) => NoticeEvent.Log(logger, notice with { Text = forCaller(explain(notice.Text)) });
}
