namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>
/// A counter in shared memory that other processes can sleep on until it moves. It is zero at first and wraps around. What shares its
/// cache line is written by the same rank just before it.
/// </summary>
[StructLayout(LayoutKind.Sequential)]
internal unsafe struct EventCount
{
    public int Value;
    private int sleepers;

    /// <summary>
    /// Moves the counter on and wakes those who sleep. A rank that reads the new value also reads everything written before.
    /// </summary>
    public static void Advance(EventCount* count)
    {
        Interlocked.Increment(ref count->Value);
        WakeSleepers(count);
    }

    /// <summary>As <see cref="Advance"/>, to a value that it never had, for a counter that only this rank moves.</summary>
    public static void MoveTo(EventCount* count, int value)
    {
        Interlocked.Exchange(ref count->Value, value);
        WakeSleepers(count);
    }

    public static int Read(EventCount* count) => Volatile.Read(ref count->Value);

    /// <summary>Blocks while the counter is at <paramref name="seen"/>, for <paramref name="milliseconds"/> at most.</summary>
    public static void Sleep(EventCount* count, int seen, int milliseconds)
    {
        Interlocked.Increment(ref count->sleepers);
        SystemMemory.Current.Sleep(&count->Value, seen, milliseconds);
        Interlocked.Decrement(ref count->sleepers);
    }

    private static void WakeSleepers(EventCount* count)
    {
        // After a full fence, as on the other side: either the sleeper sees the new value, or this side sees the sleeper.
        if (Volatile.Read(ref count->sleepers) is > 0 and var sleepers) SystemMemory.Current.Wake(&count->Value, sleepers);
    }
}
