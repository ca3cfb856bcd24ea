using k8s.Models;
using Skein.Core.Files;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>Tells which of a pod's folders outlive it.</summary>
internal static class PodStorage
{
    /// <summary>Returns whether a directory is on a writable volume that outlives the pod.</summary>
    public static bool Keeps(V1PodSpec pod, string directory)
    {
        V1Container container = pod.Containers[0];
        if (!directory.StartsWith('/')) directory = $"{container.WorkingDir?.TrimEnd('/') ?? "."}/{directory}";
        V1VolumeMount? innermost = container.VolumeMounts
            ?.Where(mount => $"{directory}/".StartsWith($"{mount.MountPath?.TrimEnd('/')}/", StringComparison.Ordinal))
            .MaxBy(static mount => mount.MountPath?.Length);
        return innermost is { ReadOnlyProperty: not true }
            && pod.Volumes?.FirstOrDefault(volume => volume.Name == innermost.Name)
                is { EmptyDir: null, Ephemeral: null, ConfigMap: null, Secret: null };
    }

    /// <summary>Refuses a <c>skein train</c> that would write its model into the pod.</summary>
    /// <exception cref="ClusterException">The model would be lost.</exception>
    public static void CheckModelIsKept(ClusterJob job, V1PodSpec pod)
    {
        // A file on the nodes may name the run directory.
        bool isUnknown = job.RunDirectory is null && job.Arguments.Contains("--config");
        if (job.Resolution is not { IsTraining: true } || isUnknown) return;
        string directory = job.RunDirectory ?? "runs";
        if (LocalPath.SchemeOf(directory) is not null || Keeps(pod, directory)) return;
        string cause = job.RunDirectory is null ? "the job has no --run-dir" : $"--run-dir {directory} is not on a persistent volume";
        throw ClusterException.BadRequest(
            $"{cause}, so the trained model would be lost with its pod: pass --run-dir with an s3:// or az:// prefix, or with an absolute "
            + "path on a --volume");
    }
}
