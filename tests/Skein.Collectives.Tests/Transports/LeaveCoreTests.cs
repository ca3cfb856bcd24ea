using Skein.Core.Platform;

namespace Skein.Collectives.Tests.Transports;

[Trait("Platform", "Linux")]
public sealed class LeaveCoreTests
{
    [Fact]
    public void A_thread_that_leaves_its_core_may_still_use_all_of_them()
    {
        Assert.SkipUnless(HostSystem.IsLinux && Environment.ProcessorCount > 1, "needs Linux and a second core");
        string before = AllowedCores();

        Assert.True(SystemMemory.Current.LeaveCore());
        Assert.Equal(before, AllowedCores());
    }

    private static string AllowedCores() =>
        File.ReadLines("/proc/thread-self/status").Single(line => line.StartsWith("Cpus_allowed_list", StringComparison.Ordinal));
}
