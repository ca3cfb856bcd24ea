namespace Skein.Collectives.Recording;

/// <summary>Asks the system what it has sent over a connection, and for how long it had something to send. Costs the sender
/// nothing.</summary>
/// <param name="peer">The number of the other's process.</param>
/// <param name="socket">Stays its owner's.</param>
internal sealed class LinkMeter(int peer, Socket socket)
{
    private (long Bytes, long BusyNanoseconds) last;

    public int Peer => peer;

    /// <summary>Returns both numbers since the beginning; the last ones where the connection is closed, and 0 where nobody can
    /// tell.</summary>
    public (long Bytes, long BusyNanoseconds) Read()
    {
        try
        {
            if (SystemSockets.Current.ReadSendStatistics(socket) is not var (bytes, busy)) return last;
            CollectiveInstruments.RecordLink(peer, bytes - last.Bytes, Math.Max(0, busy - last.BusyNanoseconds) / 1e9);
            last = (bytes, busy);
        }
        catch (Exception error) when (error is SocketException or ObjectDisposedException)
        {
            // It is closed, or none of TCP's.
        }

        return last;
    }
}
