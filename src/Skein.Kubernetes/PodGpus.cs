using k8s.Models;
using Skein.Core.Platform;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>The GPU settings of a pod. They are read after the user's template is merged, which may change any of them.</summary>
internal static class PodGpus
{
    private const string SharedMemoryPath = SharedSegment.LinuxFolder, SharedMemoryVolume = "skein-shm";

    public static GpuFit ReadFit(ClusterJob job, V1PodSpec pod)
    {
        IList<V1EnvVar> variables = pod.Containers[0].Env;
        return new GpuFit(job, CountGpus(pod), name => variables.FirstOrDefault(variable => variable?.Name == name)?.Value);
    }

    /// <summary>Replaces a container's 64 MiB of shared memory, of which NCCL takes about half for each rank and communicator.</summary>
    public static void AddSharedMemory(V1PodSpec pod)
    {
        V1Container container = pod.Containers[0];
        IList<V1VolumeMount> mounts = container.VolumeMounts ?? [];
        if (pod.HostIPC == true || mounts.Any(static mount => mount?.MountPath?.TrimEnd('/') == SharedMemoryPath)) return;
        container.VolumeMounts = [.. mounts, new() { Name = SharedMemoryVolume, MountPath = SharedMemoryPath }];
        pod.Volumes = [.. pod.Volumes ?? [], new() { Name = SharedMemoryVolume, EmptyDir = new() { Medium = "Memory" } }];
    }

    private static int? CountGpus(V1PodSpec pod)
    {
        IDictionary<string, ResourceQuantity> limits = pod.Containers[0].Resources?.Limits ?? new Dictionary<string, ResourceQuantity>();
        if (limits.TryGetValue(JobManifests.GpuResource, out ResourceQuantity? gpus)) return gpus?.ToInt32();
        bool hasGpuSlices = limits.Keys.Any(static name => name.StartsWith("nvidia.com/", StringComparison.Ordinal));
        return hasGpuSlices || pod.ResourceClaims is { Count: > 0 } ? null : 0;
    }
}
