using System.Net;
using System.Security.Cryptography;
using System.Text.Json;
using k8s;
using k8s.Autorest;
using k8s.Exceptions;
using Skein.Core;
using Skein.Hosting.Clusters;
using YamlDotNet.Core;

namespace Skein.Kubernetes;

/// <summary>A client of one namespace. Its calls have a timeout, and fail with a one-line <see cref="ClusterException"/>.</summary>
internal sealed class ClusterConnection : IDisposable
{
    private static readonly TimeSpan CallTimeout = TimeSpan.FromSeconds(30);

    private static readonly Retry Backoff = new(TimeSpan.FromSeconds(0.5), TimeSpan.FromSeconds(4));

    private readonly k8s.Kubernetes client;
    private readonly string server;

    /// <exception cref="ClusterException">There is no kubeconfig, or it is invalid.</exception>
    public ClusterConnection(KubernetesOptions options)
    {
        string[] files = KubeConfigFiles.Find(options.KubeConfig);
        KubeConfig = files.Length == 0 ? null : string.Join(Path.PathSeparator, files);
        try
        {
            KubeContext? context = files.Length == 0 ? null : KubeConfigFiles.Load(files, options.Context);
            KubernetesClientConfiguration? inPod = context is null ? KubernetesClientConfiguration.InClusterConfig() : null;
            client = context?.Connect() ?? new k8s.Kubernetes(inPod);
            (Context, server) = (context?.Name, client.BaseUri.OriginalString);
            Namespace = options.Namespace ?? ((context?.Namespace ?? inPod?.Namespace) is { Length: > 0 } space ? space : "default");
        }
        catch (Exception error) when (error is not OutOfMemoryException)
        {
            // The client throws many types for a malformed file, and the parser's message may quote a token.
            string cause = error switch
            {
                YamlException yaml => $"line {yaml.Start.Line} is not valid",
                KubeConfigException or IOException or UnauthorizedAccessException or CryptographicException => error.Message.TrimEnd('.'),
                _ => "it is empty or malformed",
            };
            throw ClusterException.BadRequest($"cannot use the kubeconfig {KubeConfig}: {cause}; check it with kubectl config view");
        }
    }

    public string Namespace { get; }

    /// <summary>The absolute paths of the kubeconfig files; null in a pod that uses its service account.</summary>
    public string? KubeConfig { get; }

    public string? Context { get; }

    /// <summary>The client itself, for streams.</summary>
    public IKubernetes Client => client;

    /// <summary>Returns the HTTP status of a failed call; null if the server did not answer.</summary>
    public static HttpStatusCode? StatusOf(ClusterException error) => (error.InnerException as HttpOperationException)?.Response.StatusCode;

    /// <summary>Returns whether a 403 comes from RBAC rather than from an admission controller.</summary>
    public static bool IsPermissionDenied(string message) => message.Contains("is forbidden: User ", StringComparison.Ordinal);

    /// <param name="action">What the call does, to follow "cannot".</param>
    /// <param name="call">The call.</param>
    /// <param name="cancellationToken">Cancels the call.</param>
    public async Task<T> CallAsync<T>(
        string action, Func<IKubernetes, CancellationToken, Task<T>> call, CancellationToken cancellationToken)
    {
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
        limit.CancelAfter(CallTimeout);
        try
        {
            // The server has not acted on a request that it throttled.
            return await Backoff.RunAsync(
                () => call(client, limit.Token),
                static (error, attempts) =>
                    error is HttpOperationException { Response.StatusCode: HttpStatusCode.TooManyRequests } && attempts < 6,
                limit.Token).ConfigureAwait(false);
        }
        catch (HttpOperationException error)
        {
            throw Explain(action, error);
        }
        catch (Exception error) when (error is KubeConfigException or KubernetesClientException)
        {
            throw new ClusterException($"cannot renew the credentials for {server}: {error.Message.TrimEnd('.')}; log in again", error);
        }
        catch (Exception error) when (error is HttpRequestException or IOException or JsonException or OperationCanceledException)
        {
            cancellationToken.ThrowIfCancellationRequested();
            string cause = error is OperationCanceledException
                ? $"no answer within {CallTimeout.TotalSeconds} s"
                : error.GetBaseException().Message.TrimEnd('.');
            throw ClusterException.Temporary(
                $"cannot reach the Kubernetes API server at {server}: {cause}; check KUBECONFIG and the network", error);
        }
    }

    /// <summary>As <see cref="CallAsync"/>, but returns null if the server answers with one of <paramref name="tolerated"/>.</summary>
    public async Task<T?> TryCallAsync<T>(
        string action, Func<IKubernetes, CancellationToken, Task<T>> call, HttpStatusCode[] tolerated, CancellationToken cancellationToken)
        where T : class
    {
        try
        {
            return await CallAsync(action, call, cancellationToken).ConfigureAwait(false);
        }
        catch (ClusterException error) when (StatusOf(error) is { } status && tolerated.Contains(status))
        {
            return null;
        }
    }

    public void Dispose() => client.Dispose();

    private static string MessageOf(HttpResponseMessageWrapper response)
    {
        try
        {
            using var status = JsonDocument.Parse(response.Content ?? "");
            if (status.RootElement is { ValueKind: JsonValueKind.Object } root && root.TryGetProperty("message", out JsonElement message))
            {
                return message.ToString().ReplaceLineEndings(" ").TrimEnd('.');
            }
        }
        catch (JsonException)
        {
            // A proxy has answered, not the API server.
        }

        return $"HTTP status {(int)response.StatusCode}";
    }

    private ClusterException Explain(string action, HttpOperationException error)
    {
        (HttpStatusCode status, string message) = (error.Response.StatusCode, MessageOf(error.Response));
        string refusal = $"cannot {action} in namespace {Namespace}: {message}";
        (string text, bool isBadRequest) = status switch
        {
            HttpStatusCode.Unauthorized =>
                ($"{server} rejected the credentials (401 Unauthorized): they have expired or are invalid; log in again", false),
            HttpStatusCode.NotFound when message.StartsWith("namespaces ", StringComparison.Ordinal) =>
                ($"the namespace {Namespace} was not found: pass another --namespace, or create it with kubectl create namespace", true),
            HttpStatusCode.Forbidden when message.Contains("quota", StringComparison.Ordinal) && !IsPermissionDenied(message) =>
                ($"{refusal}; adjust the request, or ask for a larger quota", false),
            HttpStatusCode.Forbidden when IsPermissionDenied(message) => ($"{refusal}; ask for an RBAC role that allows it", false),
            HttpStatusCode.Conflict =>
                ($"{refusal}; pass another --name, or if that job is yours, remove it with skein jobs cancel", true),
            _ => (refusal, status is HttpStatusCode.UnprocessableEntity),
        };
        bool isTemporary = status is HttpStatusCode.TooManyRequests or >= HttpStatusCode.InternalServerError
            || message.Contains("exceeded quota", StringComparison.Ordinal);
        return new ClusterException(text, error) { IsBadRequest = isBadRequest, IsTemporary = isTemporary };
    }
}
