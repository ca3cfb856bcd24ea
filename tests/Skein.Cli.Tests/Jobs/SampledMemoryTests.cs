using Skein.Training.LibTorch.Platforms;

namespace Skein.Cli.Tests;

public sealed class SampledMemoryTests
{
    [Fact]
    public void Memory_that_is_freed_before_the_work_ends_counts_toward_its_peak()
    {
        long allocated = 100;
        using var seen = new ManualResetEventSlim();
        var memory = new SampledProcessMemory(() =>
        {
            long present = Volatile.Read(ref allocated);
            if (present == 900) seen.Set();
            return present;
        });

        long rise = memory.MeasureRise(() =>
        {
            Volatile.Write(ref allocated, 900);
            Assert.True(seen.Wait(TimeSpan.FromMinutes(1), TestContext.Current.CancellationToken));
            Volatile.Write(ref allocated, 200);
        });

        Assert.Equal(800, rise);
    }
}
