using Microsoft.Extensions.Logging;

namespace Skein.TestKit;

/// <summary>Keeps the warnings that were logged.</summary>
public sealed class RecordingLogger : ILogger
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(20);
    private readonly List<string> warnings = [];
    private TaskCompletionSource added = new(TaskCreationOptions.RunContinuationsAsynchronously);

    /// <summary>The warnings so far.</summary>
    public string[] Warnings
    {
        get
        {
            lock (warnings) return [.. warnings];
        }
    }

    /// <summary>The warnings, once there are so many.</summary>
    public async Task<string[]> WarningsAsync(int count)
    {
        while (true)
        {
            Task next;
            lock (warnings)
            {
                if (warnings.Count >= count) return [.. warnings];
                next = added.Task;
            }

            await next.WaitAsync(Patience);
        }
    }

    /// <inheritdoc/>
    public IDisposable? BeginScope<TState>(TState state) where TState : notnull => null;

    /// <inheritdoc/>
    public bool IsEnabled(LogLevel logLevel) => true;

    /// <inheritdoc/>
    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter)
    {
        if (logLevel < LogLevel.Warning) return;
        lock (warnings)
        {
            warnings.Add(formatter(state, exception) + exception);
            added.SetResult();
            added = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        }
    }
}
