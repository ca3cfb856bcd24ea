using Skein.Core.Platform.Linux;
using Skein.Training.Loop.Balancing;
using Skein.Training.Reports;

namespace Skein.Training.Tests;

public sealed class CpuQuotaTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-cgroup-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(0.5, "0::/pods/a", "pods/a/cpu.max=max 100000", "pods/cpu.max=50000 100000", "cpu.max=400000 100000")]
    [InlineData(2.5, "4:cpu,cpuacct:/hidden/a", "cpu/cpu.cfs_quota_us=250000", "cpu/cpu.cfs_period_us=100000")]
    [InlineData(null, "4:cpu:/a", "cpu/a/cpu.cfs_quota_us=-1", "cpu/a/cpu.cfs_period_us=100000")]
    [InlineData(null, "3:cpuset:/a", "cpu/a/cpu.cfs_quota_us=1000", "cpu/a/cpu.cfs_period_us=100000")]
    public void The_quota_is_the_smallest_above_the_process(double? expected, string membership, params string[] files)
    {
        foreach (string[] file in files.Append($"membership={membership}").Select(static text => text.Split('=')))
        {
            string path = Path.Combine(folder, file[0]);
            Directory.CreateDirectory(Path.GetDirectoryName(path)!);
            File.WriteAllText(path, file[1] + "\n");
        }

        Assert.Equal(expected, CpuQuota.Read(Path.Combine(folder, "membership"), folder));
    }

    [Theory]
    [InlineData(0.25, 8)]
    [InlineData(4.0, 3)]
    [InlineData(null, 3)]
    public void A_throttled_rank_is_busy_until_its_quota_covers_the_step(double? quota, double busy)
    {
        TimeSpan cpuTime = TimeSpan.FromSeconds(100);
        var timer = new BusyTimer(quota, () => cpuTime += TimeSpan.FromSeconds(2));
        StepPhases phases = default(StepPhases) with { Forward = TimeSpan.FromSeconds(3), Communication = TimeSpan.FromSeconds(6) };

        Assert.Equal(new BusyTime(3, 9), timer.Measure(phases));
        Assert.Equal(new BusyTime(busy, 9), timer.Measure(phases));
    }
}
