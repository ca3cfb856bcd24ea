using System.Diagnostics;
using System.Net;
using System.Security.Authentication;
using Grpc.Core;
using Grpc.Net.Client;
using Microsoft.Extensions.Logging;
using Skein.Core;
using Skein.Core.Files;

namespace Skein.Federated.Devices.Client;

/// <summary>
/// The TLS channel to a coordinator. Calls are retried with exponential backoff and jitter, so that many devices do not reconnect at once.
/// </summary>
/// <remarks>After a broken connection, retries back off from 0.1 to 30 s.</remarks>
internal sealed class CoordinatorChannel : IDisposable
{
    /// <summary>The timeout of one attempt. A link may be silent for half a minute and then recover.</summary>
    public static readonly TimeSpan Silence = TimeSpan.FromMinutes(1);

    // gRPC's default of 4 MB holds the keys of only 30,000 members of a secure sum.
    private const int LargestMessageBytes = 64 << 20;

    private static readonly Retry Backoff = new(TimeSpan.FromMilliseconds(100), TimeSpan.FromSeconds(30));

    private readonly FederatedClientOptions options;
    private readonly WebProxy? proxy;
    private readonly Stopwatch sinceAnswer = Stopwatch.StartNew();

    public CoordinatorChannel(FederatedClientOptions options)
    {
        if (options.Server.Scheme != Uri.UriSchemeHttps)
        {
            throw new FederatedException($"the coordinator's address is {options.Server}: give it as https://HOST:PORT");
        }

        (this.options, proxy) = (options, HttpProxy.For(options.Server));
        var handler = new SocketsHttpHandler
        {
            ConnectTimeout = Silence,
            KeepAlivePingDelay = Silence,
            KeepAlivePingTimeout = Silence,
            EnableMultipleHttp2Connections = true,
            SslOptions = CoordinatorTrust.Of(options),
            Proxy = proxy,
            UseProxy = proxy is not null,
        };
        if (options.ReceiveWindow is { } window) handler.InitialHttp2StreamWindowSize = window;
        if (options.MaxBytesPerDay is { } limit)
        {
            Budget = new TrafficBudget(options, limit);
            handler.ConnectCallback = Budget.ConnectAsync;
        }

        // Given the handler itself, gRPC opens its own sockets to the server, past any proxy.
        var client = new HttpClient(new ProtocolRevision.Handler(handler)) { Timeout = Timeout.InfiniteTimeSpan };
        Grpc = GrpcChannel.ForAddress(
            options.Server,
            new GrpcChannelOptions { HttpClient = client, DisposeHttpClient = true, MaxReceiveMessageSize = LargestMessageBytes });
    }

    public GrpcChannel Grpc { get; }

    /// <summary>The daily traffic limit, or null.</summary>
    public TrafficBudget? Budget { get; }

    /// <summary>The current visit, which limits every wait; null while the device stays.</summary>
    public Visit? Visit { get; set; }

    public void Dispose()
    {
        Grpc.Dispose();
        Budget?.Dispose();
    }

    /// <summary>Restarts the time that the device waits for an answer, during a long transfer.</summary>
    public void NoteProgress() => sinceAnswer.Restart();

    /// <summary>Repeats a call until it is answered.</summary>
    /// <exception cref="FederatedException">The coordinator refused it, or was silent for too long.</exception>
    public Task<T> AskAsync<T>(Func<CancellationToken, Task<T>> ask, CancellationToken cancellationToken)
    {
        sinceAnswer.Restart();
        return Backoff.RunAsync(AttemptAsync, ShouldRetry, cancellationToken);

        async Task<T> AttemptAsync()
        {
            if (Budget?.Allows(TrafficBudget.OverheadBytes) == false)
            {
                if (Visit is not null) throw new VisitOverException();
                await Budget.WaitAsync(TrafficBudget.OverheadBytes, cancellationToken).ConfigureAwait(false);
                sinceAnswer.Restart();
            }

            return await ask(cancellationToken).ConfigureAwait(false);
        }

        bool ShouldRetry(Exception failure, int attempts)
        {
            if (failure is not RpcException error) return false;
            cancellationToken.ThrowIfCancellationRequested();
            bool isNewRun = RunRefusals.Find(error) is not null;
            if (Refusal(error) is { } refusal) throw new FederatedException(refusal, error) { IsNewRun = isNewRun };
            if (sinceAnswer.Elapsed > options.Patience || sinceAnswer.Elapsed > Visit?.Wait)
            {
                throw new FederatedException(
                    $"the coordinator at {options.Server} has not answered for {sinceAnswer.Elapsed.TotalSeconds:0} s: {ReasonOf(error)}",
                    error);
            }

            if (attempts == 1)
            {
                options.Logger.LogWarning(
                    "the coordinator at {Server} is unreachable ({Reason}); retrying", options.Server, ReasonOf(error));
            }

            return true;
        }
    }

    private string ReasonOf(RpcException error) => (proxy is null ? "" : $"through the proxy {proxy.Address!.Authority}: ")
        + (error.Status.DebugException?.GetBaseException().Message ?? error.Status.Detail);

    /// <summary>Returns the reason if a retry cannot succeed; otherwise null.</summary>
    private string? Refusal(RpcException error)
    {
        for (Exception? cause = error.Status.DebugException; cause is not null; cause = cause.InnerException)
        {
            if (cause is FederatedException) return $"this site cannot join the coordinator at {options.Server}: {cause.Message}";
            if (cause is AuthenticationException) return CoordinatorTrust.Explain(options, cause.Message);
            if (cause is HttpRequestException { StatusCode: HttpStatusCode.Forbidden or HttpStatusCode.ProxyAuthenticationRequired } denied)
            {
                return $"the proxy {proxy?.Address!.Authority} refused a tunnel to {options.Server.Authority} with status "
                    + $"{denied.StatusCode:D}: check the user and password in HTTPS_PROXY, have the proxy allow that port, or add the host "
                    + "to NO_PROXY";
            }
        }

        // gRPC keeps the status of a plain HTTP reply only in this text.
        if (error.Status.Detail.Contains("HTTP status code: 413", StringComparison.Ordinal))
        {
            return $"a proxy in front of {options.Server} refused a request as too large (HTTP 413): raise its limit, which is "
                + "client_max_body_size in nginx. 1 MB is enough if each device reaches only one server";
        }

        // Proxies use the same status for rate limits, which do pass.
        if (error.StatusCode == StatusCode.ResourceExhausted && error.Status.Detail.Contains("message size", StringComparison.Ordinal))
        {
            return $"a message to or from {options.Server} exceeds gRPC's size limit: use fewer clients per round";
        }

        if (error.StatusCode == StatusCode.Unimplemented)
        {
            return $"{options.Server} does not speak revision {ProtocolRevision.Current} of the federation protocol "
                + $"({error.Status.Detail}): check the address, or upgrade Skein on the coordinator";
        }

        return error.StatusCode is StatusCode.InvalidArgument or StatusCode.FailedPrecondition or StatusCode.Unauthenticated
            ? $"the coordinator at {options.Server} refused the request: {error.Status.Detail}"
            : null;
    }

    public static string ReadFile(string path, string what)
    {
        try
        {
            return BoundedFile.ReadText(path, Array.MaxLength);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or InvalidDataException)
        {
            throw new FederatedException($"the {what} cannot be read: {error.Message}", error);
        }
    }
}
