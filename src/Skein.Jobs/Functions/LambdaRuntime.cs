using System.Globalization;
using System.Net.Http.Headers;
using System.Text;
using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Strategies.Functions;

namespace Skein.Jobs.Functions;

/// <summary>Serves the invocations of <see cref="JobSpec.Functions"/> as a custom runtime of AWS Lambda. It opens no port.</summary>
/// <remarks>
/// <c>skein function</c> detects Lambda by <c>AWS_LAMBDA_RUNTIME_API</c>, and then polls the runtime API.
/// <para>
/// The function needs the entry point <c>/opt/skein/skein function</c>, a function URL with the auth type <c>AWS_IAM</c>, and a timeout of
/// minutes. It also needs <c>XDG_CACHE_HOME=/tmp</c>, because its user can write nowhere else. Build your own image on the .NET SDK's
/// image. The driver signs its requests with the AWS SDK's usual credentials. A run directory in S3, or a bucket with your own KMS key,
/// needs more permissions than <c>deploy/aws/lambda.yaml</c> grants.
/// </para>
/// </remarks>
internal static class LambdaRuntime
{
    /// <summary>The environment variable in which Lambda gives the address of its runtime API.</summary>
    public const string Variable = "AWS_LAMBDA_RUNTIME_API";

    // Lambda's own limit for an event is 6 MB.
    private const int LargestEvent = 8 << 20;

    private static readonly TimeSpan AnswerTimeout = TimeSpan.FromMinutes(1);

    /// <summary>
    /// Fetches and answers events until it is cancelled. An event is a request to a function URL, which needs an IAM signature or the
    /// secret, or the payload of a direct invocation, which AWS has already authorized.
    /// </summary>
    /// <param name="address">The runtime API, as <c>HOST:PORT</c>.</param>
    /// <param name="secret">The secret that unsigned requests must carry; null refuses them all.</param>
    /// <param name="cancellationToken">Stops the runtime.</param>
    /// <exception cref="UsageException">The address is invalid.</exception>
    /// <exception cref="IOException">The runtime API failed; Lambda then replaces the process.</exception>
    public static async Task RunAsync(string address, JobSecret? secret, CancellationToken cancellationToken)
    {
        if (!Uri.TryCreate($"http://{address}/2018-06-01/runtime/invocation/", UriKind.Absolute, out Uri? api))
        {
            throw new UsageException($"{Variable} is '{address}': expected HOST:PORT");
        }

        using var worker = new FunctionWorker();
        // Lambda freezes an idle process inside the request for the next event, so that request must not time out.
        using var client = new HttpClient(new SocketsHttpHandler { UseProxy = false })
        {
            Timeout = Timeout.InfiniteTimeSpan,
            MaxResponseContentBufferSize = LargestEvent,
        };
        try
        {
            while (true)
            {
                using HttpResponseMessage next = (await client.GetAsync(new Uri(api, "next"), cancellationToken)).EnsureSuccessStatusCode();
                string id = Header(next, "Lambda-Runtime-Aws-Request-Id") ?? throw new HttpRequestException("the event has no request id");
                byte[] payload = await next.Content.ReadAsByteArrayAsync(cancellationToken);
                using var answer = new ByteArrayContent(await AnswerAsync(payload, TimeLeft(next), secret, worker, cancellationToken));
                answer.Headers.ContentType = new MediaTypeHeaderValue("application/json");
                using HttpResponseMessage accepted = await client
                    .PostAsync(new Uri(api, $"{Uri.EscapeDataString(id)}/response"), answer, cancellationToken)
                    .WaitAsync(AnswerTimeout, cancellationToken);
            }
        }
        catch (Exception error) when (error is HttpRequestException or TimeoutException)
        {
            throw new IOException($"Lambda's runtime API at {address} ({Variable}) failed: {error.Message}", error);
        }
    }

    internal static async Task<byte[]> AnswerAsync(
        byte[] payload, TimeSpan? timeLeft, JobSecret? secret, FunctionWorker worker, CancellationToken cancellationToken)
    {
        if (UrlRequest.Parse(payload) is not { } request) return (await worker.RunAsync(payload, timeLeft, cancellationToken)).ToJson();
        InvocationResult result = request.IsSigned || secret?.IsIn(request.Headers.GetValueOrDefault) == true
            ? await worker.RunAsync(request.Body, timeLeft, cancellationToken)
            : InvocationResult.Unauthorized;
        return JsonSerializer.SerializeToUtf8Bytes(new
        {
            statusCode = result.Status,
            headers = new Dictionary<string, string> { ["content-type"] = "application/json" },
            body = Encoding.UTF8.GetString(result.ToJson()),
            isBase64Encoded = false,
        });
    }

    private static string? Header(HttpResponseMessage response, string name) =>
        response.Headers.TryGetValues(name, out IEnumerable<string>? values) ? values.First() : null;

    // Emulators send a constant instead of a time, so a deadline in the past is ignored.
    private static TimeSpan? TimeLeft(HttpResponseMessage next) =>
        long.TryParse(Header(next, "Lambda-Runtime-Deadline-Ms"), CultureInfo.InvariantCulture, out long deadline)
        && deadline - TimeProvider.System.GetUtcNow().ToUnixTimeMilliseconds() is > 0 and < int.MaxValue and var left
            ? TimeSpan.FromMilliseconds(left)
            : null;

    /// <summary>An HTTP request, as a function URL or API Gateway presents it.</summary>
    private sealed record UrlRequest(Dictionary<string, string> Headers, byte[] Body, bool IsSigned)
    {
        /// <summary>Returns null for any other event.</summary>
        public static UrlRequest? Parse(byte[] payload)
        {
            try
            {
                using var document = JsonDocument.Parse(payload);
                JsonElement root = document.RootElement;
                if ((Child(root, "requestContext") ?? Child(root, "headers") ?? Child(root, "body")) is null) return null;
                var headers = new Dictionary<string, string>(StringComparer.OrdinalIgnoreCase);
                if (Child(root, "headers") is { ValueKind: JsonValueKind.Object } given)
                {
                    foreach (JsonProperty header in given.EnumerateObject()) headers[header.Name] = header.Value.ToString();
                }

                string body = Child(root, "body")?.ToString() ?? "";
                bool isEncoded = Child(root, "isBase64Encoded")?.ValueKind == JsonValueKind.True;
                return new(
                    headers, isEncoded ? Convert.FromBase64String(body) : Encoding.UTF8.GetBytes(body),
                    Child(Child(Child(root, "requestContext"), "authorizer"), "iam")?.ValueKind == JsonValueKind.Object);
            }
            catch (Exception error) when (error is JsonException or FormatException or InvalidOperationException)
            {
                // It is no invocation either, so the worker will refuse it.
                return null;
            }
        }

        private static JsonElement? Child(JsonElement? parent, string name) =>
            parent is { ValueKind: JsonValueKind.Object } found && found.TryGetProperty(name, out JsonElement child) ? child : null;
    }
}
