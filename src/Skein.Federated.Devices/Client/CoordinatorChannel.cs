using System.Diagnostics;
using System.Security.Authentication;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using Grpc.Core;
using Grpc.Net.Client;
using Microsoft.Extensions.Logging;
using Skein.Core;

namespace Skein.Federated.Devices;

/// <summary>
/// The TLS channel to a coordinator. Calls are retried with exponential backoff and jitter, so that many devices do not reconnect at once.
/// </summary>
internal sealed class CoordinatorChannel : IDisposable
{
    /// <summary>The timeout of one attempt. A link may be silent for half a minute and then recover.</summary>
    public static readonly TimeSpan Silence = TimeSpan.FromMinutes(1);

    // gRPC's default of 4 MB holds the keys of only 30,000 members of a secure sum.
    private const int LargestMessageBytes = 64 << 20;

    private static readonly Retry Backoff = new(TimeSpan.FromMilliseconds(100), TimeSpan.FromSeconds(30));

    private readonly FederatedClientOptions options;
    private readonly Stopwatch sinceAnswer = Stopwatch.StartNew();

    public CoordinatorChannel(FederatedClientOptions options)
    {
        if (options.Server.Scheme != Uri.UriSchemeHttps)
        {
            throw new FederatedException($"the coordinator's address is {options.Server}: give it as https://HOST:PORT");
        }

        this.options = options;
        var handler = new SocketsHttpHandler
        {
            ConnectTimeout = Silence,
            KeepAlivePingDelay = Silence,
            KeepAlivePingTimeout = Silence,
            EnableMultipleHttp2Connections = true,
        };
        if (options.ServerCertificate is { } path)
        {
            byte[] expected = ReadCertificate(path);
            handler.SslOptions.RemoteCertificateValidationCallback =
                (_, presented, _, _) => presented is not null && presented.GetRawCertData().AsSpan().SequenceEqual(expected);
        }

        if (options.MaxBytesPerDay is { } limit)
        {
            Budget = new TrafficBudget(options, limit);
            handler.ConnectCallback = Budget.ConnectAsync;
        }

        Grpc = GrpcChannel.ForAddress(
            options.Server,
            new GrpcChannelOptions { HttpHandler = handler, DisposeHttpClient = true, MaxReceiveMessageSize = LargestMessageBytes });
    }

    public GrpcChannel Grpc { get; }

    /// <summary>The daily traffic limit, or null.</summary>
    public TrafficBudget? Budget { get; }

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
                await Budget.WaitAsync(TrafficBudget.OverheadBytes, cancellationToken).ConfigureAwait(false);
                sinceAnswer.Restart();
            }

            return await ask(cancellationToken).ConfigureAwait(false);
        }

        bool ShouldRetry(Exception failure, int attempts)
        {
            if (failure is not RpcException error) return false;
            cancellationToken.ThrowIfCancellationRequested();
            if (Refusal(error) is { } refusal) throw new FederatedException(refusal, error);
            if (sinceAnswer.Elapsed > options.Patience)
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

    private static string ReasonOf(RpcException error) => error.Status.DebugException?.GetBaseException().Message ?? error.Status.Detail;

    /// <summary>Returns the reason if a retry cannot succeed; otherwise null.</summary>
    private string? Refusal(RpcException error)
    {
        for (Exception? cause = error.Status.DebugException; cause is not null; cause = cause.InnerException)
        {
            if (cause is not AuthenticationException) continue;
            return options.ServerCertificate is { } path
                ? $"{options.Server} presented a certificate other than {path}: check the address, or copy server.crt again"
                : $"the certificate of {options.Server} is not trusted ({cause.Message}): pass the coordinator's server.crt";
        }

        // Proxies use the same status for rate limits, which do pass.
        if (error.StatusCode == StatusCode.ResourceExhausted && error.Status.Detail.Contains("message size", StringComparison.Ordinal))
        {
            return $"a message to or from {options.Server} exceeds gRPC's size limit: use fewer clients per round";
        }

        return error.StatusCode is StatusCode.InvalidArgument or StatusCode.FailedPrecondition or StatusCode.Unauthenticated
            or StatusCode.Unimplemented
            ? $"the coordinator at {options.Server} refused the request: {error.Status.Detail}"
            : null;
    }

    private static byte[] ReadCertificate(string path)
    {
        try
        {
            using X509Certificate2 certificate = X509Certificate2.CreateFromPem(ReadFile(path, "coordinator's certificate"));
            return certificate.RawData;
        }
        catch (CryptographicException error)
        {
            throw new FederatedException($"{path} holds no certificate: {error.Message}", error);
        }
    }

    public static string ReadFile(string path, string what)
    {
        try
        {
            return File.ReadAllText(path);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new FederatedException($"the {what} cannot be read: {error.Message}", error);
        }
    }
}
