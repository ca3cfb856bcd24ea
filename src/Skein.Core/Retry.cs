using System.Diagnostics;

namespace Skein.Core;

/// <summary>
/// Repeats a failed operation with exponential backoff. Each pause is scaled by a random factor between 0.5 and 1.5, so that many clients
/// that failed together do not return together. Immutable.
/// </summary>
/// <param name="FirstPause">The pause after the first failure. It doubles after each further one.</param>
/// <param name="LongestPause">The limit of that doubling.</param>
internal sealed record Retry(TimeSpan FirstPause, TimeSpan LongestPause)
{
    /// <summary>Shortens a pause that would end later than this after the first attempt began, so that a time limit is kept.</summary>
    public TimeSpan LastAttemptAfter { get; init; } = TimeSpan.MaxValue;

    /// <summary>Returns the result of the first attempt that succeeds.</summary>
    /// <param name="attempt">Makes one attempt.</param>
    /// <param name="shouldRetry">
    /// Receives each error and the number of attempts so far. It must end the loop at some point, either by returning false, which
    /// rethrows the error, or by throwing a better one.
    /// </param>
    /// <param name="cancellationToken">Ends a pause.</param>
    public async Task<T> RunAsync<T>(Func<Task<T>> attempt, Func<Exception, int, bool> shouldRetry, CancellationToken cancellationToken)
    {
        long start = Stopwatch.GetTimestamp();
        for (int attempts = 1; ; attempts++)
        {
            try
            {
                return await attempt().ConfigureAwait(false);
            }
            catch (Exception error)
            {
                // Not an exception filter, which would swallow the error that the callback throws.
                if (!shouldRetry(error, attempts)) throw;
            }

            double pause = Math.Min(FirstPause.TotalSeconds * Math.Pow(2, Math.Min(attempts - 1, 30)), LongestPause.TotalSeconds);
            double left = Math.Max(0, (LastAttemptAfter - Stopwatch.GetElapsedTime(start)).TotalSeconds);
            await Task.Delay(TimeSpan.FromSeconds(Math.Min(pause * (0.5 + Random.Shared.NextDouble()), left)), cancellationToken)
                .ConfigureAwait(false);
        }
    }

    /// <summary>Does the same as <see cref="RunAsync"/> for an operation that blocks.</summary>
    public T Run<T>(Func<T> attempt, Func<Exception, int, bool> shouldRetry) =>
        RunAsync(() => Task.FromResult(attempt()), shouldRetry, CancellationToken.None).GetAwaiter().GetResult();
}
