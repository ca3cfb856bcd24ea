namespace Skein.Core.Platform.Linux;

/// <summary>The control groups of a process, of version 1 or 2.</summary>
/// <param name="Membership">The file that lists the process's groups.</param>
/// <param name="Mount">The folder of all groups.</param>
internal sealed record ControlGroups(string Membership = "/proc/self/cgroup", string Mount = "/sys/fs/cgroup")
{
    /// <summary>Lists the folders of version 1 that limit a resource, from the root down to the process's own group.</summary>
    public IEnumerable<string> ListVersion1(string controller) => List($"{Mount}/{controller}", controller);

    /// <summary>Lists the same folders of version 2, which has one hierarchy for all resources.</summary>
    public IEnumerable<string> ListVersion2() => List(Mount, controller: "");

    /// <summary>Returns the innermost file that counts the processes killed for lack of memory; null if no group has one.</summary>
    public string? FindMemoryKillCounter()
    {
        IEnumerable<string> version1 = ListVersion1("memory").Select(static folder => $"{folder}/memory.oom_control");
        IEnumerable<string> version2 = ListVersion2().Select(static folder => $"{folder}/memory.events");
        return version1.Concat(version2).LastOrDefault(static file => SystemCounters.ReadMemoryKills(file) is not null);
    }

    private IEnumerable<string> List(string folder, string controller)
    {
        if (!File.Exists(Membership)) yield break;
        foreach (string line in File.ReadLines(Membership))
        {
            // 4:cpu,cpuacct:/pods/a in version 1, and 0::/pods/a in version 2.
            if (line.Split(':', 3) is not [_, var controllers, var group] || !controllers.Split(',').Contains(controller)) continue;

            // A container may see its own group at the root, and lack the other folders.
            yield return folder;
            foreach (string name in group.Split('/', StringSplitOptions.RemoveEmptyEntries))
            {
                folder = Path.Combine(folder, name);
                yield return folder;
            }
        }
    }
}
