using Microsoft.Extensions.Logging;
using Skein.Core;
using Skein.Core.Notices;

namespace Skein.Collectives.Configuration;

/// <summary>A logger that writes messages at or above a minimum level to standard error, one line each. Thread-safe.</summary>
/// <param name="lowest">The lowest level that is written.</param>
internal sealed class StandardErrorLogger(LogLevel lowest) : ILogger
{
    private readonly Action<string> writeLine = HostProcess.WriteLine;
    private readonly Action<Notice> writeNotice = HostProcess.WriteNotice;
    private readonly bool isTagged = OutputLine.IsTagged;
    private readonly NoticeLog? notices = NoticeLog.Current;

    /// <inheritdoc/>
    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    /// <inheritdoc/>
    public bool IsEnabled(LogLevel logLevel) => logLevel >= lowest && logLevel != LogLevel.None;

    /// <inheritdoc/>
    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter)
    {
        ArgumentNullException.ThrowIfNull(formatter);
        if (!IsEnabled(logLevel)) return;
        string text = formatter(state, exception);
        if (logLevel != LogLevel.Warning)
        {
            string level = logLevel.ToString();
            var line = new OutputLine(Enum.Parse<LineKind>(level), text) { Prefix = $"skein: {level.ToLowerInvariant()}: " };
            writeLine(line.Format(isTagged));
            return;
        }

        var notice = new Notice(NoticeCode.RuntimeEvent, text);
        writeNotice(notice);
        (notices ?? NoticeLog.Current)?.Add(notice);
    }
}
