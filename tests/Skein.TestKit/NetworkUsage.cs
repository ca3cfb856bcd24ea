using System.Net.Sockets;
using Skein.Collectives.Connections;

namespace Skein.TestKit;

/// <summary>Counts the store requests, bytes and sockets of ranks that are threads. Linux only, and one instance at a time.</summary>
public sealed class NetworkUsage : IDisposable
{
    // TCP_INFO, and its field tcpi_bytes_acked.
    private const int TcpInfo = 11, AcknowledgedOffset = 120;

    private readonly Account[] accounts;

    /// <param name="ranks">Their number.</param>
    /// <param name="currentRank">Returns the rank of the calling code; null for the store and for servers.</param>
    public NetworkUsage(int ranks, Func<int?> currentRank)
    {
        accounts = [.. Enumerable.Range(0, ranks).Select(static _ => new Account([], []))];
        ConnectionEvents.Opened = socket => Record(account => account.Sent.TryAdd(socket, 0));
        ConnectionEvents.Requested = key => Record(account => account.Keys.Add(key));

        void Record(Action<Account> change)
        {
            if (currentRank() is not { } rank) return;
            lock (accounts) change(accounts[rank]);
        }
    }

    /// <summary>Returns a rank's open sockets, the bytes that they have sent since the last call, and its requests since then.</summary>
    /// <remarks>Requests for one key count once, because heartbeats and polls repeat with the time that a busy machine takes.</remarks>
    public (int Requests, long Bytes, int Sockets) Take(int rank)
    {
        lock (accounts)
        {
            Account account = accounts[rank];
            long bytes = 0;
            foreach ((Socket socket, long before) in account.Sent.ToArray())
            {
                account.Sent.Remove(socket);
                if (ReadSentBytes(socket) is not { } sent) continue;
                account.Sent[socket] = sent;
                bytes += sent - before;
            }

            int requests = account.Keys.Count;
            account.Keys.Clear();
            return (requests, bytes, account.Sent.Count);
        }
    }

    /// <inheritdoc/>
    public void Dispose()
    {
        ConnectionEvents.Opened = null;
        ConnectionEvents.Requested = null;
    }

    private static long? ReadSentBytes(Socket socket)
    {
        Span<byte> info = stackalloc byte[AcknowledgedOffset + sizeof(long)];
        try
        {
            socket.GetRawSocketOption((int)ProtocolType.Tcp, TcpInfo, info);
            return BitConverter.ToInt64(info[AcknowledgedOffset..]);
        }
        catch (ObjectDisposedException)
        {
            return null;
        }
    }

    private sealed record Account(Dictionary<Socket, long> Sent, HashSet<string> Keys);
}
