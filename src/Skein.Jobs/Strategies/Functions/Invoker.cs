using System.Diagnostics;
using Skein.Core;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>
/// Gets a result for each invocation. A failed attempt is repeated with exponential backoff; a slow one gets a duplicate, and the first
/// answer wins (Dean and Barroso 2013, "The tail at scale"). A throttled one waits for its turn while the job's other invocations
/// occupy the platform. Thread-safe.
/// </summary>
/// <remarks>
/// An attempt is slow once it takes three times as long as the slowest so far, and at least 10 seconds. A throttled attempt counts as
/// failed if no other invocation of the job is running. <c>function_seconds</c> adds the durations that the functions measured, or the
/// driver's measurement for an attempt without an answer.
/// An invocation gets 12 attempts, or 8 if the function has never answered. A function's process runs one invocation at a time.
/// </remarks>
/// <param name="client">Makes the attempts.</param>
/// <param name="timeLimit">The platform's limit for one attempt.</param>
internal sealed class Invoker(FunctionClient client, TimeSpan timeLimit)
{
    private const int MaxAttempts = 12;
    private const int Throttled = 429;

    // A URL that has never answered is probably mistyped.
    private const int MaxAttemptsUnanswered = 8;

    // An attempt is slow once it takes this many times as long as the slowest success.
    private const double Slowness = 3;

    private readonly Lock gate = new();
    private TimeSpan slowest;
    private long maxSteps;
    private long lastSuccess;
    private int unanswered;
    private volatile bool isStopping;

    /// <summary>The pause after the first failure. It doubles, up to fifty times this.</summary>
    public TimeSpan FirstPause { get; init; } = TimeSpan.FromMilliseconds(100);

    /// <summary>The least time after which an attempt counts as slow.</summary>
    public TimeSpan Patience { get; init; } = TimeSpan.FromSeconds(10);

    /// <summary>The number of attempts so far.</summary>
    public long Invocations { get; set; }

    /// <summary>The number of attempts that repeated another.</summary>
    public long Retries { get; set; }

    /// <summary>The attempts' total duration, as the function measured it, or else as the driver did.</summary>
    public double Seconds { get; set; }

    private int AttemptLimit => client.HasAnswered ? MaxAttempts : MaxAttemptsUnanswered;

    /// <summary>Lets invocations fail once none of their attempts is running, because a new one would have no time to train.</summary>
    public void StopRetrying() => isStopping = true;

    /// <summary>Returns the first successful result.</summary>
    /// <exception cref="UsageException">The function refused the invocation.</exception>
    /// <exception cref="IOException">Every attempt failed.</exception>
    public async Task<InvocationResult> InvokeAsync(Invocation request, CancellationToken cancellationToken)
    {
        using var abandon = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        List<Task<InvocationResult>> running = [];
        int attempts = 0, queued = 0;
        long start = Stopwatch.GetTimestamp(), lastFailure = start;
        try
        {
            return await new Retry(FirstPause, 50 * FirstPause).RunAsync(
                AnswerAsync, (error, _) => error is IOException && MayRetry(), cancellationToken);
        }
        finally
        {
            await abandon.CancelAsync();
            await ((Task)Task.WhenAll(running)).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
        }

        bool MayRetry() => attempts - queued < AttemptLimit && (!isStopping || running.Count > 0);

        async Task<InvocationResult> AnswerAsync()
        {
            running.Add(AttemptAsync(request, ++attempts > 1, abandon.Token));
            InvocationResult? result = await FirstAnswerAsync(running, request.Until.Step - request.From.Step, cancellationToken);
            if (result is { Error: null }) return result;
            if (result is { IsTransient: false }) throw new UsageException($"the function at {client.Name} refused: {result.Error}");
            if (result is { Status: Throttled } && IsBehindOthers(start, lastFailure)) queued++;
            lastFailure = Stopwatch.GetTimestamp();
            string reason = result?.Error ?? "no answer in time";
            throw new IOException(
                $"the function at {client.Name} failed {attempts} times for worker {request.Worker} ({reason}): "
                + (result is { Status: Throttled } ? "raise its concurrency limit"
                    : client.HasAnswered ? "check its logs, its memory and --function-timeout"
                    : "check the URL and the network"));
        }
    }

    // The platform ends an invocation at its time limit, so no turn is coming if none has succeeded for that long.
    private bool IsBehindOthers(long start, long lastFailure)
    {
        lock (gate)
        {
            return (unanswered > 0 || lastSuccess > lastFailure)
                && Stopwatch.GetElapsedTime(Math.Max(start, lastSuccess)) < timeLimit + Patience;
        }
    }

    /// <summary>Waits for any attempt to end, and removes it. Returns null once the newest has become slow.</summary>
    private async Task<InvocationResult?> FirstAnswerAsync(
        List<Task<InvocationResult>> running, long steps, CancellationToken cancellationToken)
    {
        Task<Task<InvocationResult>> any = Task.WhenAny(running);
        // In slices, because other workers' answers change what counts as slow.
        for (var clock = Stopwatch.StartNew(); !any.IsCompleted;)
        {
            if (clock.Elapsed > SlowAfter(steps)) return null;
            await ((Task)any).WaitAsync(Patience / 10, cancellationToken).ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing);
            cancellationToken.ThrowIfCancellationRequested();
        }

        running.Remove(await any);
        return await await any;
    }

    private TimeSpan SlowAfter(long steps)
    {
        lock (gate)
        {
            TimeSpan certain = timeLimit + Patience;
            if (maxSteps == 0) return certain;
            TimeSpan expected = Slowness * Math.Max(1, (double)steps / maxSteps) * slowest;
            return expected < Patience ? Patience : expected < certain ? expected : certain;
        }
    }

    private async Task<InvocationResult> AttemptAsync(Invocation request, bool isRetry, CancellationToken cancellationToken)
    {
        long start = Stopwatch.GetTimestamp();
        InvocationResult? result = null;
        lock (gate) unanswered++;
        try
        {
            result = await client.SendAsync(request, cancellationToken);
            bool isComplete = result.Steps > 0 && result.Steps <= request.Until.Step - request.From.Step;
            return result = result.Error is not null || isComplete ? result : new() { Status = 502, Error = "the answer has no steps" };
        }
        finally
        {
            TimeSpan elapsed = Stopwatch.GetElapsedTime(start);
            lock (gate)
            {
                unanswered--;
                Invocations++;
                if (isRetry) Retries++;
                Seconds += result is { Seconds: > 0 } ? result.Seconds : Math.Min(elapsed.TotalSeconds, timeLimit.TotalSeconds);
                if (result is { Error: null })
                {
                    lastSuccess = Stopwatch.GetTimestamp();
                    (slowest, maxSteps) = (elapsed > slowest ? elapsed : slowest, Math.Max(maxSteps, result.Steps));
                }
            }
        }
    }
}
