using System.Diagnostics;
using Skein.Collectives;
using Skein.TestKit;
using Skein.Training.Reports;
using Skein.Training.Strategies;

namespace Skein.Training.Tests;

public class StepClockTests
{
    [Fact]
    public async Task A_collective_beside_the_backward_pass_is_overlapped_and_no_wait()
    {
        TimeSpan pass = TimeSpan.FromMilliseconds(200);
        using var underWay = new ManualResetEventSlim();
        (StepPhases Phases, TimeSpan Wall)[] ranks = await RankThreads.Run(2, group =>
        {
            using var strategy = new DataParallel(group);
            group.Barrier();
            long began = Stopwatch.GetTimestamp();
            var clock = new StepClock(strategy);
            clock.Enter(StepPhase.Backward);
            // The first rank's call goes on for as long as the other computes.
            float[] values = new float[10];
            long sent = group.BytesSent;
            CollectiveHandle? early = group.Rank == 0 ? group.AllReduceAsync(values.AsMemory()) : null;
            if (early is not null && SpinWait.SpinUntil(() => group.BytesSent > sent, Ranks.Limit)) underWay.Set();
            Assert.True(underWay.Wait(Ranks.Limit));
            Thread.Sleep(pass);
            (early ?? group.AllReduceAsync(values.AsMemory())).Wait();
            return (clock.ReadAndReset(), Stopwatch.GetElapsedTime(began));
        });
        (StepPhases phases, TimeSpan wall) = ranks[0];
        Assert.InRange(phases.Overlapped, pass * 0.9, wall);
        Assert.InRange(phases.Backward, pass * 0.9, wall);
        Assert.InRange(phases.Total, phases.Backward, wall);
        Assert.Equal(TimeSpan.Zero, phases.Communication);
    }
}
