namespace Skein.Hosting.Tests.Membership;

/// <summary>Runs events in order of their times, on one thread. Continuations run inline, so a simulation repeats exactly.</summary>
internal sealed class VirtualTime
{
    private readonly PriorityQueue<Action, (long Ticks, long Order)> events = new();
    private readonly int thread = Environment.CurrentManagedThreadId;
    private volatile bool hasLeftThread;
    private long order;

    public TimeSpan Now { get; private set; }

    public void After(double seconds, Action action)
    {
        if (Environment.CurrentManagedThreadId != thread) hasLeftThread = true;
        else events.Enqueue(action, ((Now + TimeSpan.FromSeconds(seconds)).Ticks, order++));
    }

    public void Run(double seconds) => RunUntil(static () => false, seconds);

    /// <summary>Returns whether the condition became true in time. It is checked every 10 ms.</summary>
    public bool RunUntil(Func<bool> condition, double seconds)
    {
        for (TimeSpan end = Now + TimeSpan.FromSeconds(seconds); !condition();)
        {
            if (Now >= end) return false;
            TimeSpan check = Now + TimeSpan.FromMilliseconds(10);
            while (events.TryPeek(out _, out var next) && next.Ticks <= check.Ticks)
            {
                Now = new TimeSpan(next.Ticks);
                events.Dequeue()();
            }

            Now = check;
            Assert.False(hasLeftThread, "the simulated code used a real timer or the thread pool, so its runs would not repeat");
        }

        return true;
    }
}
