using Microsoft.Extensions.Time.Testing;
using Skein.Collectives.Membership;
using Skein.Collectives.Stores;

namespace Skein.Collectives.Tests.Membership;

public sealed class HeartbeatTests
{
    private readonly FakeTimeProvider clock = new();

    [Fact]
    public async Task Who_listens_later_does_not_wait_again_for_a_process_that_is_known_to_be_silent()
    {
        var store = new InProcessStore();
        await using Heartbeat first = Of(0), second = Of(1), third = Of(2);
        await using (Heartbeat lost = Of(3)) Assert.True(await HearsAsync(first));

        Assert.True(await HearsAsync(second));
        for (TimeSpan silent = default; silent < first.SilenceTimeout; silent += first.Interval)
        {
            clock.Advance(first.Interval);
            await HearsAsync(first);
        }

        Assert.False(await HearsAsync(first));
        Assert.False(await HearsAsync(third));

        await using Heartbeat again = Of(3);
        Assert.True(await HearsAsync(third));

        Heartbeat Of(int process) => new(store, "job", process, TimeSpan.FromSeconds(1), clock);
        static async Task<bool> HearsAsync(Heartbeat pulse) =>
            await pulse.ReadLivenessAsync([(3, 0)], CancellationToken.None) is [Liveness.Alive];
    }

    [Fact]
    public async Task A_process_is_overdue_after_the_time_that_it_has_promised_long_before_it_is_silent()
    {
        var store = new InProcessStore();
        await using var pulse = new Heartbeat(store, "job", 0, TimeSpan.FromHours(1), clock);
        await store.SetAsync("job/pulse/1", "17 1 0"u8.ToArray());
        await Roster.ReportEndedAsync(store, "job", 2, restarts: 0);
        (int, int)[] others = [(1, 0), (2, 0), (2, 1)];
        Assert.Equal([Liveness.Alive, Liveness.Ended, Liveness.Alive], await pulse.ReadLivenessAsync(others, CancellationToken.None));
        clock.Advance(pulse.Interval);
        Assert.Equal([Liveness.Overdue, Liveness.Ended, Liveness.Alive], await pulse.ReadLivenessAsync(others, CancellationToken.None));
    }

    [Fact]
    public async Task A_process_that_has_sent_only_first_heartbeats_is_not_overdue_before_its_next_is_due()
    {
        var store = new InProcessStore();
        await using var listener = new Heartbeat(store, "job", 0, TimeSpan.FromHours(1), clock);
        for (int generation = 0; generation < 100; generation++)
        {
            await using var brief = new Heartbeat(store, "job", 1, TimeSpan.FromHours(1), clock);
        }

        Assert.Equal([Liveness.Alive], await listener.ReadLivenessAsync([(1, 0)], CancellationToken.None));
        clock.Advance(listener.Interval);
        Assert.Equal([Liveness.Alive], await listener.ReadLivenessAsync([(1, 0)], CancellationToken.None));
    }

    [Fact]
    public void Who_has_been_late_is_given_more_time_for_a_while()
    {
        var punctuality = new AdaptiveTimeout();
        Assert.Equal(2, After(49, 0.1));
        Assert.Equal(0.4, After(1, 0.1), 0.01);
        Assert.Equal(0.4, After(1, 4), 0.01);
        Assert.Equal(2, After(1, 0.6));
        Assert.Equal(1.2, After(346, 0.1), 0.01);
        Assert.Equal(0.4, After(600, 0.1), 0.01);

        double After(int signs, double gap) => Enumerable.Repeat(TimeSpan.FromSeconds(gap), signs)
            .Select(one => punctuality.RecordHeartbeat(one, TimeSpan.FromSeconds(2))).ToArray()[^1].TotalSeconds;
    }
}
