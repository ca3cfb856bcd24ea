namespace Skein.Kubernetes;

/// <summary>The kind of object that a <see cref="PodVolume"/> mounts.</summary>
public enum PodVolumeKind
{
    /// <summary>A PersistentVolumeClaim. Pods on several nodes need one that is <c>ReadWriteMany</c>.</summary>
    Claim,

    /// <summary>A ConfigMap, with one read-only file per key.</summary>
    ConfigMap,

    /// <summary>A Secret, with one read-only file per key.</summary>
    Secret,
}

/// <summary>An existing object that every pod mounts. Immutable.</summary>
/// <param name="Name">The object's name in the job's namespace.</param>
/// <param name="Path">The absolute path in the container.</param>
public sealed record PodVolume(string Name, string Path)
{
    /// <summary>The object's kind. Default: a PersistentVolumeClaim.</summary>
    public PodVolumeKind Kind { get; init; }

    /// <summary>Whether a claim is mounted read-only.</summary>
    public bool IsReadOnly { get; init; }

    /// <summary>Parses <c>CLAIM:PATH</c>, <c>CLAIM:PATH:ro</c>, <c>configmap/NAME:PATH</c> or <c>secret/NAME:PATH</c>.</summary>
    /// <exception cref="FormatException">The text has none of these forms.</exception>
    public static PodVolume Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        if (text.Split(':') is [var source, var path, .. var rest] && rest is [] or ["ro"])
        {
            var volume = new PodVolume(source.Split('/')[^1], path) { IsReadOnly = rest is ["ro"] };
            switch (source.Split('/'))
            {
                case [_] or ["pvc", _]: return volume;
                case ["configmap", _]: return volume with { Kind = PodVolumeKind.ConfigMap };
                case ["secret", _]: return volume with { Kind = PodVolumeKind.Secret };
            }
        }

        throw new FormatException($"--volume is '{text}': expected CLAIM:PATH, CLAIM:PATH:ro, configmap/NAME:PATH or secret/NAME:PATH");
    }
}
