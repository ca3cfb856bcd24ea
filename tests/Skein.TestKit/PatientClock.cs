using Skein.Collectives;

namespace Skein.TestKit;

/// <summary>
/// The clock of a job whose ranks never take each other for silent, however busy the machine is. Its time stands still, and its limits
/// never expire. Only the short pauses between heartbeats pass in real time. The test must therefore report every process that ends.
/// </summary>
public sealed class PatientClock : TimeProvider
{
    // The least time for which a process may be silent. The pause between two heartbeats is shorter.
    private static readonly TimeSpan ShortestLimit = TimeSpan.FromSeconds(1);

    private long now;

    public override long TimestampFrequency => TimeSpan.TicksPerSecond;

    /// <summary>Returns the options of a job that has this clock.</summary>
    public ProcessGroupOptions Attach(ProcessGroupOptions options) => options with { Clock = this };

    /// <summary>Lets time pass for a rendezvous. No timer fires.</summary>
    public void Advance(TimeSpan time) => Interlocked.Add(ref now, time.Ticks);

    public override long GetTimestamp() => Interlocked.Read(ref now);

    public override ITimer CreateTimer(TimerCallback callback, object? state, TimeSpan dueTime, TimeSpan period)
    {
        bool isLimit = dueTime >= ShortestLimit;
        return base.CreateTimer(isLimit ? Ignore : callback, state, dueTime, period);

        static void Ignore(object? state)
        {
        }
    }
}
