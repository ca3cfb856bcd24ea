using System.Diagnostics;
using System.Runtime.CompilerServices;

namespace Skein.TestKit;

/// <summary>Waits for a state that no event announces, such as a file of another process.</summary>
public static class Poll
{
    // Ample on a busy machine, so that only a hang reaches it.
    private static readonly TimeSpan Limit = TimeSpan.FromMinutes(2);
    private static readonly TimeSpan Interval = TimeSpan.FromMilliseconds(10);

    /// <summary>Waits until the condition holds.</summary>
    /// <exception cref="TimeoutException">The condition is still false after two minutes. The message quotes its code.</exception>
    public static Task UntilAsync(Func<bool> condition, [CallerArgumentExpression(nameof(condition))] string code = "") =>
        UntilAsync(() => Task.FromResult(condition()), code);

    /// <inheritdoc cref="UntilAsync(Func{bool}, string)"/>
    public static async Task UntilAsync(Func<Task<bool>> condition, [CallerArgumentExpression(nameof(condition))] string code = "")
    {
        var waited = Stopwatch.StartNew();
        while (!await condition().WaitAsync(Limit))
        {
            if (waited.Elapsed > Limit) throw new TimeoutException($"still false after {Limit.TotalSeconds} s: {code}");
            await Task.Delay(Interval);
        }
    }
}
