using System.Collections.Concurrent;
using System.Net;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using k8s;
using k8s.Models;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.AspNetCore.Http;
using Microsoft.Extensions.Logging;

namespace Skein.EndToEnd;

/// <summary>Registers one node, runs the pods that are scheduled to it as <see cref="StandInPod"/>s, and serves their logs.</summary>
internal sealed class StandInKubelet : IAsyncDisposable
{
    private readonly IKubernetes client;
    private readonly WebApplication server;
    private readonly ConcurrentDictionary<(string Namespace, string Name), StandInPod> pods = new();
    private readonly CancellationTokenSource stop = new();
    private Task watching = Task.CompletedTask;

    private StandInKubelet(IKubernetes client)
    {
        this.client = client;
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        X509Certificate2 certificate = new CertificateRequest("CN=kubelet", key, HashAlgorithmName.SHA256)
            .CreateSelfSigned(DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddDays(1));
        WebApplicationBuilder builder = WebApplication.CreateSlimBuilder();
        builder.Logging.ClearProviders();
        builder.WebHost.UseKestrel(options => options.Listen(IPAddress.Loopback, 0, listen => listen.UseHttps(certificate)));
        server = builder.Build();
        server.Run(ServeLogAsync);
    }

    public static async Task<StandInKubelet> StartAsync(IKubernetes client)
    {
        var kubelet = new StandInKubelet(client);
        await kubelet.server.StartAsync();
        await client.CoreV1.CreateNodeAsync(new V1Node { Metadata = new() { Name = "node" } });
        string status = $$$"""
            { "status": {
                "allocatable": { "cpu": "64", "memory": "256Gi", "pods": "200" },
                "conditions": [{ "type": "Ready", "status": "True" }],
                "addresses": [{ "type": "InternalIP", "address": "127.0.0.1" }],
                "daemonEndpoints": { "kubeletEndpoint": { "Port": {{{new Uri(kubelet.server.Urls.Single()).Port}}} } } } }
            """;
        await client.CoreV1.PatchNodeStatusAsync(new V1Patch(status, V1Patch.PatchType.MergePatch), "node");
        await client.CoreV1.PatchNodeAsync(new V1Patch("""{"spec":{"taints":null}}""", V1Patch.PatchType.MergePatch), "node");
        kubelet.watching = kubelet.WatchAsync();
        return kubelet;
    }

    /// <summary>Returns the pods that a namespace has had, oldest first.</summary>
    public StandInPod[] PodsOf(string space) =>
        [.. pods.Where(pod => pod.Key.Namespace == space).Select(static pod => pod.Value).OrderBy(static pod => pod.Created)];

    public async ValueTask DisposeAsync()
    {
        await stop.CancelAsync();
        await watching;
        foreach (StandInPod pod in pods.Values) await pod.DisposeAsync();
        await server.DisposeAsync();
        stop.Dispose();
    }

    private async Task WatchAsync()
    {
        while (!stop.IsCancellationRequested)
        {
            try
            {
                await foreach ((WatchEventType change, V1Pod pod) in client.CoreV1.WatchListPodForAllNamespacesAsync(
                    fieldSelector: "spec.nodeName=node", cancellationToken: stop.Token))
                {
                    StandInPod running = pods.GetOrAdd((pod.Namespace(), pod.Name()), _ => new StandInPod(client, pod));
                    if (change == WatchEventType.Deleted || pod.DeletionTimestamp() is not null) running.Delete();
                }
            }
            catch (Exception error) when (error is OperationCanceledException or IOException or HttpRequestException or KubernetesException)
            {
                // A new watch begins with all pods.
            }
        }
    }

    // The API server asks for /containerLogs/NAMESPACE/POD/CONTAINER.
    private async Task ServeLogAsync(HttpContext context)
    {
        string[] path = context.Request.Path.Value!.Split('/');
        if (!pods.TryGetValue((path[2], path[3]), out StandInPod? pod) || !pod.HasStarted)
        {
            context.Response.StatusCode = StatusCodes.Status400BadRequest;
            return;
        }

        IQueryCollection query = context.Request.Query;
        await context.Response.StartAsync();
        for (int sent = 0; ; await Task.Delay(100, context.RequestAborted))
        {
            bool isLast = pod.HasExited || query["follow"] != "true";
            foreach ((DateTime time, string text) in pod.Log[sent..])
            {
                sent++;
                await context.Response.WriteAsync(query["timestamps"] == "true" ? $"{time:O} {text}\n" : $"{text}\n");
            }

            await context.Response.Body.FlushAsync();
            if (isLast) return;
        }
    }
}
