namespace Skein.Core.Platform.Linux;

/// <summary>Reads a process's CPU quota from its control groups, of version 1 or 2.</summary>
internal static class CpuQuota
{
    /// <summary>Returns the smallest quota, in cores, of the process's group and the groups above it; null if none has one.</summary>
    /// <param name="membership">The file that lists the process's groups.</param>
    /// <param name="mount">The folder of all groups.</param>
    public static double? Read(string membership = "/proc/self/cgroup", string mount = "/sys/fs/cgroup")
    {
        var groups = new ControlGroups(membership, mount);
        return groups.ListVersion1("cpu").Select(ReadVersion1).Concat(groups.ListVersion2().Select(ReadVersion2)).Min();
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
