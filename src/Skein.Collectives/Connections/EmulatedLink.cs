namespace Skein.Collectives.Connections;

/// <summary>
/// An emulated outgoing link shared by all of a process's connections. It limits the rate with a clock-based token bucket, so timer errors
/// do not accumulate. Thread-safe.
/// </summary>
internal sealed class EmulatedLink(NetworkEmulation network)
{
    /// <summary>
    /// The bytes that may wait to leave, in seconds of the line: enough that a sender who looks again within a slice of a wait
    /// keeps it busy.
    /// </summary>
    private const double BacklogSeconds = 0.025;

    private static readonly long BacklogTicks = (long)(BacklogSeconds * Stopwatch.Frequency);

    private readonly double ticksPerByte = Stopwatch.Frequency / network.BytesPerSecond;
    private readonly long latencyTicks = (long)(network.Latency.TotalSeconds * Stopwatch.Frequency);
    private readonly Lock gate = new();
    private double free;

    internal double RoundTripSeconds => 2 * network.Latency.TotalSeconds;

    /// <summary>
    /// Wraps a connection so that its outgoing data passes through this link. Incoming data is shaped by the sender's link.
    /// </summary>
    /// <param name="connection">A stream, owned from now on.</param>
    /// <returns>The socket to use instead; disposing it closes the connection.</returns>
    public Socket Carry(Socket connection) => EmulatedChannel.Start(connection, this);

    /// <summary>Routes a connection's outgoing data, after any encryption, through this link.</summary>
    /// <param name="connection">A connection that has not been read or written yet.</param>
    /// <returns>The same connection.</returns>
    public PeerStream Carry(PeerStream connection)
    {
        connection.Reroute(Carry(connection.Socket));
        return connection;
    }

    /// <summary>Takes the line for <paramref name="bytes"/> bytes: when the last of them arrives, as a timestamp.</summary>
    internal long Reserve(int bytes)
    {
        lock (gate)
        {
            free = Math.Max(free, Stopwatch.GetTimestamp()) + (bytes * ticksPerByte);
            return (long)free + latencyTicks;
        }
    }

    /// <summary>The ticks after which something may be sent, 0 when at once.</summary>
    internal long TicksUntilRoom()
    {
        lock (gate) return Math.Max(0, (long)free - Stopwatch.GetTimestamp() - BacklogTicks);
    }

    /// <summary>A wait of so many ticks for timers: rounded up, and of at most a second.</summary>
    internal static int Milliseconds(long ticks) => (int)Math.Clamp(Math.Ceiling(ticks * 1e3 / Stopwatch.Frequency), 0, 1000);
}
