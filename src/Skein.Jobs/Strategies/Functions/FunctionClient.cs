using System.Net;
using System.Net.Http.Headers;
using System.Net.Sockets;
using System.Text.Json;
using System.Text.RegularExpressions;
using Amazon;
using Amazon.Runtime;
using Amazon.Runtime.Credentials;
using Amazon.Runtime.Signing;
using Skein.Collectives.Rendezvous;
using Skein.Core.Platform;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>Posts invocations to a function, with the job's secret and, for a Lambda function URL, a signature. Thread-safe.</summary>
internal sealed partial class FunctionClient : IDisposable
{
    private static readonly TimeSpan ConnectTimeout = TimeSpan.FromSeconds(10);

    private readonly Uri url;
    private readonly JobSecret? secret;
    private readonly bool signs;
    private readonly HttpClient client;

    /// <param name="url">The function.</param>
    /// <param name="secret">Null if the signature alone authenticates requests.</param>
    /// <param name="signing">The parameters of Signature Version 4; null sends unsigned requests.</param>
    /// <param name="transport">Sends the requests; null for the network.</param>
    public FunctionClient(Uri url, JobSecret? secret, AWSSigV4Parameters? signing, HttpMessageHandler? transport = null)
    {
        (this.url, this.secret, signs) = (url, secret, signing is not null);
        // A redirect would pass the secret on.
        transport ??= new SocketsHttpHandler
        {
            AllowAutoRedirect = false,
            UseProxy = !url.IsLoopback,
            ConnectTimeout = ConnectTimeout,
            ConnectCallback = static async (context, token) => await ConnectAsync(context.DnsEndPoint, token),
        };
        client = new HttpClient(signing is null ? transport : new SigV4SigningHandler(signing, transport))
        {
            Timeout = Timeout.InfiniteTimeSpan,
            MaxResponseContentBufferSize = Invocation.SizeLimit,
        };
    }

    /// <summary>The URL without its query, which may hold a key.</summary>
    public string Name => url.GetLeftPart(UriPartial.Path);

    /// <summary>Whether any request has had an HTTP response, which shows that the URL is reachable.</summary>
    public bool HasAnswered { get; private set; }

    /// <summary>Creates a client with the secret and the AWS credentials of the environment.</summary>
    /// <exception cref="UsageException">The credentials that the URL needs are missing.</exception>
    public static FunctionClient Open(Uri url)
    {
        JobSecret? secret = Usage.Of(static () => JobSecret.FromEnvironment());
        if (LambdaRegion(url) is not { } region)
        {
            return new(url, secret ?? throw new UsageException("--functions needs the function's secret in SKEIN_JOB_SECRET"), null);
        }

        try
        {
            return new(url, secret, Signing(region, DefaultAWSCredentialsIdentityResolver.GetCredentials()));
        }
        catch (AmazonClientException)
        {
            throw new UsageException("a Lambda function URL needs AWS credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY");
        }
    }

    /// <summary>Returns the region of a Lambda function URL; null for any other URL.</summary>
    public static string? LambdaRegion(Uri url) => LambdaHost().Match(url.Host) is { Success: true } host ? host.Groups[1].Value : null;

    public static AWSSigV4Parameters Signing(string region, AWSCredentials credentials) =>
        new() { Credentials = credentials, Region = RegionEndpoint.GetBySystemName(region), Service = "lambda" };

    /// <summary>Connects with TCP keep-alive. An invocation is silent while it trains, and NATs drop idle connections.</summary>
    public static async Task<NetworkStream> ConnectAsync(EndPoint endpoint, CancellationToken cancellationToken)
    {
        var socket = new Socket(SocketType.Stream, ProtocolType.Tcp) { NoDelay = true };
        try
        {
            await socket.ConnectAsync(endpoint, cancellationToken);
            // Only now: on Unix, a socket with these options cannot try a name's further addresses.
            SystemSockets.Current.KeepAlive(socket, idle: 30, interval: 15, probes: 4);
            return new NetworkStream(socket, ownsSocket: true);
        }
        catch
        {
            socket.Dispose();
            throw;
        }
    }

    /// <summary>Makes one attempt. A failure of the network or the platform is returned as a result.</summary>
    public async Task<InvocationResult> SendAsync(Invocation invocation, CancellationToken cancellationToken)
    {
        using var request = new HttpRequestMessage(HttpMethod.Post, url)
        {
            Content = new ByteArrayContent(JsonSerializer.SerializeToUtf8Bytes(invocation, Invocation.Json)),
        };
        request.Content.Headers.ContentType = new MediaTypeHeaderValue("application/json");
        if (!signs) request.Headers.Authorization = new AuthenticationHeaderValue("Bearer", secret!.ToHex());
        else if (secret is not null) request.Headers.Add(Invocation.TokenHeader, secret.ToHex());
        try
        {
            using HttpResponseMessage response = await client.SendAsync(request, cancellationToken);
            HasAnswered = true;
            byte[] body = await response.Content.ReadAsByteArrayAsync(cancellationToken);
            return ForeignJson.ParseOrNull<InvocationResult>(body, Invocation.Json) ?? OfPlatform((int)response.StatusCode);
        }
        catch (Exception error) when (error is HttpRequestException or IOException or AmazonClientException
            || (error is OperationCanceledException && !cancellationToken.IsCancellationRequested))
        {
            return new() { Status = 503, Error = error.GetBaseException().Message };
        }
    }

    public void Dispose() => client.Dispose();

    // The answer is not the function's. Lambda's Invoke API reports a crash with 200.
    private InvocationResult OfPlatform(int status) => status switch
    {
        401 or 403 => new()
        {
            Status = status,
            Error = signs
                ? $"HTTP {status}: check that the AWS credentials are current and may invoke the function URL"
                : $"HTTP {status}: check SKEIN_JOB_SECRET, and that the platform lets requests through to the function",
        },
        < 300 => new() { Status = 502, Error = "the answer is not from skein function" },
        < 500 and not (408 or 429) => new() { Status = status, Error = $"HTTP {status}: check the URL" },
        _ => new() { Status = status, Error = $"HTTP {status}" },
    };

    [GeneratedRegex(@"^[a-z0-9]+\.lambda-url\.([a-z0-9-]+)\.on\.aws$")]
    private static partial Regex LambdaHost();
}
