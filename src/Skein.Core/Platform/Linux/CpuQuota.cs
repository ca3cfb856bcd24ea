using System.Globalization;

namespace Skein.Core.Platform;

/// <summary>Reads a process's CPU quota from its control groups, of version 1 or 2.</summary>
internal static class CpuQuota
{
    /// <summary>Returns the smallest quota, in cores, of the process's group and the groups above it; null if none has one.</summary>
    /// <param name="membership">The file that lists the process's groups.</param>
    /// <param name="mount">The folder of all groups.</param>
    public static double? Read(string membership = "/proc/self/cgroup", string mount = "/sys/fs/cgroup")
    {
        if (!File.Exists(membership)) return null;
        List<double?> quotas = [];
        foreach (string line in File.ReadLines(membership))
        {
            // 4:cpu,cpuacct:/pods/a in version 1, and 0::/pods/a in version 2.
            if (line.Split(':', 3) is not [_, var controllers, var group]) continue;
            if (controllers.Length == 0) quotas.AddRange(ListFolders(mount, group).Select(ReadVersion2));
            if (controllers.Split(',').Contains("cpu")) quotas.AddRange(ListFolders($"{mount}/cpu", group).Select(ReadVersion1));
        }

        return quotas.Min();
    }

    // A container may see its own group at the root, and lack the other folders.
    private static IEnumerable<string> ListFolders(string folder, string group)
    {
        yield return folder;
        foreach (string name in group.Split('/', StringSplitOptions.RemoveEmptyEntries))
        {
            folder = Path.Combine(folder, name);
            yield return folder;
        }
    }

    private static double? ReadVersion1(string folder) =>
        Divide(KernelFile.Line($"{folder}/cpu.cfs_quota_us"), KernelFile.Line($"{folder}/cpu.cfs_period_us"));

    private static double? ReadVersion2(string folder) =>
        KernelFile.Line($"{folder}/cpu.max")?.Split(' ') is [var quota, var period] ? Divide(quota, period) : null;

    // Without a limit, the quota is -1 or "max".
    private static double? Divide(string? quota, string? period)
    {
        if (!double.TryParse(quota, CultureInfo.InvariantCulture, out double granted) || granted <= 0) return null;
        return double.TryParse(period, CultureInfo.InvariantCulture, out double length) ? granted / length : null;
    }
}
