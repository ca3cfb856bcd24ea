using k8s;
using k8s.Exceptions;
using k8s.KubeConfigModels;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>
/// Finds and merges kubeconfig files as kubectl does. The client's own search would fall back to <c>http://localhost:8080</c>, and send
/// the job's secret to whatever listens there.
/// </summary>
internal static class KubeConfigFiles
{
    /// <summary>Returns the absolute paths of the files; none in a pod that is to use its service account.</summary>
    /// <param name="named">The files, as in <c>KUBECONFIG</c>; null for that variable.</param>
    public static string[] Find(string? named)
    {
        named ??= Environment.GetEnvironmentVariable("KUBECONFIG");
        string list = string.IsNullOrEmpty(named) ? KubernetesClientConfiguration.KubeConfigDefaultLocation : named;
        string[] files = [.. list.Split(Path.PathSeparator).Where(File.Exists).Select(Path.GetFullPath)];
        ClusterJob.Require(
            files.Length > 0 || (string.IsNullOrEmpty(named) && KubernetesClientConfiguration.IsInCluster()),
            $"no Kubernetes cluster is configured: there is no file {list}; set KUBECONFIG to your cluster's kubeconfig file");
        return files;
    }

    /// <summary>Reads the files. The first definition of each name applies.</summary>
    /// <exception cref="KubeConfigException">The context, or its cluster or user, is missing.</exception>
    public static KubeContext Load(string[] files, string? context)
    {
        K8SConfiguration[] parts = [.. files.Where(static file => new FileInfo(file).Length > 0)
            .Select(static file => KubernetesClientConfiguration.LoadKubeConfig(file))];
        context ??= parts.Select(static part => part.CurrentContext).FirstOrDefault(static name => !string.IsNullOrEmpty(name))
            ?? throw new KubeConfigException("it has no current-context");
        // Not the client's look-up, which ignores case and so may choose another user.
        Context chosen = Named("context", context, static part => part.Contexts, static entry => entry.Name).Entry;
        return new KubeContext(
            chosen, Named("cluster", chosen.ContextDetails?.Cluster, static part => part.Clusters, static entry => entry.Name),
            chosen.ContextDetails?.User is { Length: > 0 } user
                ? Named("user", user, static part => part.Users, static entry => entry.Name)
                : null);

        (T Entry, string File) Named<T>(string kind, string? name, Func<K8SConfiguration, IEnumerable<T>?> list, Func<T, string> nameOf)
        {
            foreach (K8SConfiguration part in parts)
            {
                if ((list(part) ?? []).FirstOrDefault(entry => nameOf(entry) == name) is { } found) return (found, part.FileName);
            }

            throw new KubeConfigException($"it has no {kind} named '{name}'");
        }
    }
}
