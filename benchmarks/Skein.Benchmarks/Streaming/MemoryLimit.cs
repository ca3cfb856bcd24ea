namespace Skein.Benchmarks.Streaming;

/// <summary>A cgroup v1 below this process's own, with a memory limit and no swap. Needs root.</summary>
internal sealed class MemoryLimit : IDisposable
{
    public MemoryLimit(int mebibytes)
    {
        string own = File.ReadLines("/proc/self/cgroup").Select(static line => line.Split(':', 3))
            .Single(static line => line[1] == "memory")[2];
        Folder = Directory.CreateDirectory($"/sys/fs/cgroup/memory{own}/skein-{Environment.ProcessId}").FullName;
        Bytes = (long)mebibytes << 20;
        File.WriteAllText($"{Folder}/memory.limit_in_bytes", $"{Bytes}");
        File.WriteAllText($"{Folder}/memory.swappiness", "0");
    }

    public string Folder { get; }

    public long Bytes { get; }

    /// <summary>The kernel's line with the number of processes that it has killed for want of memory.</summary>
    public string Kills => File.ReadLines($"{Folder}/memory.oom_control").Last();

    public void Dispose() => Directory.Delete(Folder);
}
