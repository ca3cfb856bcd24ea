using Microsoft.Extensions.Logging;

namespace Skein.Training.Tests;

/// <summary>Lets a test wait for log messages that start with one of the given texts.</summary>
internal sealed class LogSignals(params string[] messages) : ILogger
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(60);

    private readonly Dictionary<string, TaskCompletionSource> logged = messages.ToDictionary(
        static message => message, static _ => new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously));

    public void WaitFor(string message) => logged[message].Task.WaitAsync(Patience).GetAwaiter().GetResult();

    public IDisposable? BeginScope<TState>(TState state)
        where TState : notnull => null;

    public bool IsEnabled(LogLevel logLevel) => true;

    public void Log<TState>(
        LogLevel logLevel, EventId eventId, TState state, Exception? exception, Func<TState, Exception?, string> formatter)
    {
        string line = formatter(state, exception);
        foreach ((string message, TaskCompletionSource signal) in logged)
        {
            if (line.StartsWith(message, StringComparison.Ordinal)) signal.TrySetResult();
        }
    }
}
