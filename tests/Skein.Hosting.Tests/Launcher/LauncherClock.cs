using System.Threading.Channels;
using Microsoft.Extensions.Time.Testing;

namespace Skein.Hosting.Tests;

/// <summary>A clock that stands still, so that no limit of a launcher expires unless the test lets it.</summary>
internal sealed class LauncherClock : FakeTimeProvider
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(1);

    private readonly Channel<TimeSpan> waits = Channel.CreateUnbounded<TimeSpan>();

    public override ITimer CreateTimer(TimerCallback callback, object? state, TimeSpan dueTime, TimeSpan period)
    {
        ITimer timer = base.CreateTimer(callback, state, dueTime, period);
        waits.Writer.TryWrite(dueTime);
        return timer;
    }

    /// <summary>Completes when a launcher has begun its next wait of this length.</summary>
    public async Task WaitForTimerAsync(double seconds)
    {
        using var limit = new CancellationTokenSource(Patience);
        await waits.Reader.ReadAllAsync(limit.Token).FirstAsync(wait => wait == TimeSpan.FromSeconds(seconds));
    }

    /// <summary>Lets a launcher's next wait of this length expire.</summary>
    public async Task ExpireAsync(double seconds)
    {
        await WaitForTimerAsync(seconds);
        Advance(TimeSpan.FromSeconds(seconds));
    }

    /// <summary>Advances by a second at a time until the task has completed.</summary>
    public async Task AdvanceUntilAsync(Task task)
    {
        Task limited = task.WaitAsync(Patience);
        while (await Task.WhenAny(limited, Task.Delay(10)) != limited) Advance(TimeSpan.FromSeconds(1));
        await limited;
    }
}
