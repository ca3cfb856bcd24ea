using k8s;
using k8s.KubeConfigModels;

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
        KubernetesOptions.Require(
            files.Length > 0 || (string.IsNullOrEmpty(named) && KubernetesClientConfiguration.IsInCluster()),
            $"no Kubernetes cluster is configured: there is no file {list}; set KUBECONFIG to your cluster's kubeconfig file");
        return files;
    }

    /// <summary>Reads the files. The first definition of each name applies.</summary>
    public static KubernetesClientConfiguration Load(string[] files, string? context)
    {
        if (files.Length == 0) return KubernetesClientConfiguration.InClusterConfig();
        K8SConfiguration[] parts = [.. files.Where(static file => new FileInfo(file).Length > 0).Select(Read)];
        var merged = new K8SConfiguration
        {
            CurrentContext = parts.Select(static part => part.CurrentContext).FirstOrDefault(static name => !string.IsNullOrEmpty(name)),
            Contexts = [.. parts.SelectMany(static part => part.Contexts ?? [])],
            Clusters = [.. parts.SelectMany(static part => part.Clusters ?? [])],
            Users = [.. parts.SelectMany(static part => part.Users ?? [])],
        };
        return KubernetesClientConfiguration.BuildConfigFromConfigObject(merged, context);
    }

    private static K8SConfiguration Read(string file)
    {
        K8SConfiguration part = KubernetesClientConfiguration.LoadKubeConfig(file);
        foreach (ClusterEndpoint cluster in (part.Clusters ?? []).Select(static entry => entry.ClusterEndpoint).OfType<ClusterEndpoint>())
        {
            cluster.CertificateAuthority = Absolute(cluster.CertificateAuthority);
        }

        foreach (UserCredentials user in (part.Users ?? []).Select(static entry => entry.UserCredentials).OfType<UserCredentials>())
        {
            (user.ClientCertificate, user.ClientKey) = (Absolute(user.ClientCertificate), Absolute(user.ClientKey));
        }

        return part;

        // A path is relative to the file that names it.
        string? Absolute(string? path) => string.IsNullOrEmpty(path) ? path : Path.GetFullPath(path, Path.GetDirectoryName(file)!);
    }
}
