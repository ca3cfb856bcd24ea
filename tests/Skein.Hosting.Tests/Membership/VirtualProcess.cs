namespace Skein.Hosting.Tests.Membership;

/// <summary>A simulated process and its clock. Its timers and messages wait while it is frozen, and vanish once it is killed.</summary>
internal sealed class VirtualProcess(VirtualTime time) : TimeProvider
{
    private readonly Queue<Action> postponed = [];

    public bool IsDead { get; private set; }

    public bool IsFrozen { get; private set; }

    /// <summary>The seconds to the store and back.</summary>
    public double RoundTrip { get; set; } = 0.04;

    public long Requests { get; set; }

    /// <summary>The bytes sent to the store and received from it.</summary>
    public long Bytes { get; set; }

    public override long TimestampFrequency => TimeSpan.TicksPerSecond;

    public override long GetTimestamp() => time.Now.Ticks;

    public override ITimer CreateTimer(TimerCallback callback, object? state, TimeSpan dueTime, TimeSpan period)
    {
        var timer = new OneShotTimer(this, () => callback(state));
        timer.Change(dueTime, period);
        return timer;
    }

    public void After(double seconds, Action action) => time.After(seconds, () =>
    {
        if (IsFrozen) postponed.Enqueue(action);
        else if (!IsDead) action();
    });

    public void Kill() => IsDead = true;

    public void Freeze(double seconds)
    {
        IsFrozen = true;
        time.After(seconds, () =>
        {
            IsFrozen = false;
            while (postponed.TryDequeue(out Action? action)) After(0, action);
        });
    }

    private sealed class OneShotTimer(VirtualProcess process, Action fire) : ITimer
    {
        private int version;

        public bool Change(TimeSpan dueTime, TimeSpan period)
        {
            int armed = ++version;
            process.After(dueTime.TotalSeconds, () =>
            {
                if (armed == version) fire();
            });
            return true;
        }

        public void Dispose() => version++;

        public ValueTask DisposeAsync()
        {
            Dispose();
            return default;
        }
    }
}
