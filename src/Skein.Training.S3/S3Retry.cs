using System.Diagnostics;
using System.Net;
using Amazon.Runtime;
using Microsoft.Extensions.Logging;
using Skein.Core;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Runs the requests of one S3 operation. Retries transient failures with exponential backoff and jitter, abandons stalled attempts, and
/// turns every final failure into an <see cref="IOException"/>. The SDK's own retries last only seconds and do not cover response bodies.
/// Not thread-safe.
/// </summary>
internal sealed class S3Retry(S3Bucket bucket, S3Timeouts timeouts)
{
    private static readonly TimeSpan LongestPause = TimeSpan.FromSeconds(10);

    // Shorter outages are not worth a warning, and an endpoint that has been unreachable from the start for this long is probably mistyped.
    private static readonly TimeSpan Hiccup = TimeSpan.FromSeconds(5);

    private TimeSpan lost;
    private bool hasWarned;

    /// <summary>Tells whether the server answered that the object or upload does not exist.</summary>
    public static bool IsNotFound(IOException error) =>
        error.InnerException is AmazonServiceException { StatusCode: HttpStatusCode.NotFound, ErrorCode: not "NoSuchBucket" };

    /// <summary>Sends a request until it succeeds.</summary>
    /// <param name="request">Must be repeatable, and share no buffer between attempts: an abandoned attempt may still be running.</param>
    /// <exception cref="IOException">The failure is permanent, or the time limit is used up.</exception>
    public async Task<T> SendAsync<T>(Func<Attempt, Task<T>> request)
    {
        TimeSpan before = lost;
        long start = Stopwatch.GetTimestamp();
        bool hasFailed = false, hasStalled = false;
        var retry = new Retry(timeouts.FirstPause, LongestPause) { LastAttemptAfter = timeouts.Total - lost };
        return await retry.RunAsync(AttemptAsync, ShouldRetry, CancellationToken.None).ConfigureAwait(false);

        async Task<T> AttemptAsync()
        {
            if (hasFailed) lost = before + Stopwatch.GetElapsedTime(start);
            using var attempt = new Attempt(timeouts.Stall);
            try
            {
                // The SDK reads XML bodies synchronously and ignores the token meanwhile. Task.Run also leaves the caller's context.
                T answer = await Task.Run(() => request(attempt)).WaitAsync(attempt.Token).ConfigureAwait(false);
                bucket.HasAnswered = true;
                return answer;
            }
            finally
            {
                hasStalled = attempt.Token.IsCancellationRequested;
            }
        }

        bool ShouldRetry(Exception error, int attempts)
        {
            lost = before + Stopwatch.GetElapsedTime(start);
            ThrowIfFinal(error, hasStalled);
            hasFailed = true;
            return true;
        }
    }

    private static bool IsTransient(Exception error) => error switch
    {
        AmazonUnmarshallingException => true,
        AmazonServiceException { StatusCode: HttpStatusCode.NotImplemented } => false,
        AmazonServiceException { ErrorCode: "RequestTimeout" or "SlowDown" or "InternalError" or "OperationAborted" } => true,
        AmazonServiceException { StatusCode: not 0 and var status } =>
            status is >= HttpStatusCode.InternalServerError or HttpStatusCode.TooManyRequests or HttpStatusCode.RequestTimeout,
        AmazonServiceException { InnerException: { } cause } => IsTransient(cause),
        _ => error is HttpRequestException or IOException or TimeoutException or OperationCanceledException,
    };

    private static bool IsUnreachable(Exception? error) => error is HttpRequestException
    {
        HttpRequestError: HttpRequestError.ConnectionError or HttpRequestError.NameResolutionError
            or HttpRequestError.SecureConnectionError,
    } || (error is not null && IsUnreachable(error.InnerException));

    private void ThrowIfFinal(Exception error, bool hasStalled)
    {
        if (error is AmazonServiceException { StatusCode: HttpStatusCode.Forbidden or HttpStatusCode.Unauthorized } denied)
        {
            throw new IOException(
                $"access to {bucket.Address} was denied ({denied.ErrorCode}): check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY "
                + "and the user's permissions",
                error);
        }

        if (error is AmazonServiceException { StatusCode: HttpStatusCode.PreconditionFailed })
        {
            throw new IOException($"an object in {bucket.Address} changed while it was being read", error);
        }

        string reason = hasStalled ? $"no data for {timeouts.Stall.TotalSeconds:0.#} s"
            : error is AmazonServiceException { StatusCode: not 0 and var status } ? $"HTTP {(int)status}, {error.Message.TrimEnd('.')}"
            : error.Message.TrimEnd('.');
        if (!hasStalled && !IsTransient(error)) throw new IOException($"a request to {bucket.Address} failed: {reason}", error);
        if (lost >= timeouts.Total || (lost >= Hiccup && !bucket.HasAnswered && IsUnreachable(error)))
        {
            throw new IOException(
                $"{bucket.Address} is still unavailable after {lost.TotalSeconds:0.#} s of retries ({reason}): "
                + "check the endpoint and the network",
                error);
        }

        if (lost < Hiccup || hasWarned || timeouts != bucket.Timeouts) return;
        hasWarned = true;
        bucket.Logger.LogWarning(
            "{Address} is unavailable ({Reason}); retrying for up to {Seconds:0} s", bucket.Address, reason, timeouts.Total.TotalSeconds);
    }

    /// <summary>One attempt at a request, which is cancelled when it stalls.</summary>
    internal sealed class Attempt : IDisposable
    {
        private readonly CancellationTokenSource stalled;
        private readonly TimeSpan limit;

        public Attempt(TimeSpan limit)
        {
            (this.limit, stalled) = (limit, new CancellationTokenSource(limit));
            Token = stalled.Token;
        }

        public CancellationToken Token { get; }

        /// <summary>Restarts the stall timer, so that a slow upload is not taken for a stalled one.</summary>
        public void OnProgress(object? sender, StreamTransferProgressArgs progress)
        {
            if (!Token.IsCancellationRequested) stalled.CancelAfter(limit);
        }

        public void Dispose() => stalled.Dispose();
    }
}
