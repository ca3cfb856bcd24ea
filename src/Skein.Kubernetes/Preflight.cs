using System.Net;
using k8s;
using k8s.Models;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>
/// Finds out, without creating anything, whether the cluster would refuse a job. The API server accepts a Job whose pods it will never
/// admit, and such a Job would wait for ever.
/// </summary>
internal static class Preflight
{
    private const string DryRun = "All";

    /// <exception cref="ClusterException">The cluster would refuse one of the job's objects or pods.</exception>
    public static async Task CheckAsync(ClusterConnection cluster, JobManifests manifests, CancellationToken cancellationToken)
    {
        string space = cluster.Namespace;
        await cluster.CallAsync(
            "create the Job",
            (api, token) => api.BatchV1.CreateNamespacedJobAsync(manifests.CreateJob(), space, DryRun, cancellationToken: token),
            cancellationToken).ConfigureAwait(false);
        await cluster.CallAsync(
            "create the job's Secret",
            (api, token) => api.CoreV1.CreateNamespacedSecretAsync(manifests.CreateSecret(), space, DryRun, cancellationToken: token),
            cancellationToken).ConfigureAwait(false);
        await cluster.CallAsync(
            "create the job's Service",
            (api, token) => api.CoreV1.CreateNamespacedServiceAsync(manifests.CreateService(), space, DryRun, cancellationToken: token),
            cancellationToken).ConfigureAwait(false);
        await cluster.CallAsync(
            "follow the job's pods",
            (api, token) => api.CoreV1.ListNamespacedPodAsync(space, limit: 1, cancellationToken: token),
            cancellationToken).ConfigureAwait(false);
        await CheckQuotasAsync(cluster, manifests, cancellationToken).ConfigureAwait(false);
        await CheckPodAsync(cluster, manifests, cancellationToken).ConfigureAwait(false);
    }

    // Only the hard limits count. A job that fits once other jobs have ended stays pending until then.
    private static async Task CheckQuotasAsync(ClusterConnection cluster, JobManifests manifests, CancellationToken cancellationToken)
    {
        V1ResourceQuotaList? quotas = await cluster.TryCallAsync(
            "list quotas", (api, token) => api.CoreV1.ListNamespacedResourceQuotaAsync(cluster.Namespace, cancellationToken: token),
            [HttpStatusCode.Forbidden], cancellationToken).ConfigureAwait(false);
        Dictionary<string, ResourceQuantity> perPod = manifests.CreateResources();
        perPod["pods"] = new ResourceQuantity("1");
        foreach (V1ResourceQuota quota in quotas?.Items ?? [])
        {
            if (quota.Spec is not { Hard: { } limits, Scopes: null, ScopeSelector: null }) continue;
            foreach ((string name, ResourceQuantity limit) in limits)
            {
                string resource = name.Split(["requests.", "limits.", "count/"], StringSplitOptions.None)[^1];
                if (!perPod.TryGetValue(resource, out ResourceQuantity? each)) continue;
                if (each.ToDecimal() * manifests.MinimumPods <= limit.ToDecimal()) continue;
                throw new ClusterException(
                    $"the job needs {name}={manifests.MinimumPods} x {each}, but the quota {quota.Name()} of namespace {cluster.Namespace} "
                    + $"allows {limit} in total: request less, or ask for a larger quota");
            }
        }
    }

    private static async Task CheckPodAsync(ClusterConnection cluster, JobManifests manifests, CancellationToken cancellationToken)
    {
        V1PodTemplateSpec template = manifests.CreateTemplate();
        var pod = new V1Pod { Metadata = template.Metadata, Spec = template.Spec };
        pod.Metadata.GenerateName = $"{manifests.Name}-";
        try
        {
            await cluster.CallAsync(
                "create the job's pods",
                (api, token) => api.CoreV1.CreateNamespacedPodAsync(pod, cluster.Namespace, DryRun, cancellationToken: token),
                cancellationToken).ConfigureAwait(false);
        }
        catch (ClusterException error) when (ClusterConnection.IsPermissionDenied(error.Message) || IsTemporary(error.Message))
        {
            // It is the Job controller that creates the pods, and it tries again.
        }

        static bool IsTemporary(string message) => Array.Exists(
            ["exceeded quota", "status unknown for quota", "serviceaccount \"default\" not found"],
            cause => message.Contains(cause, StringComparison.Ordinal));
    }
}
