using System.Diagnostics;
using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Connections;

namespace Skein.ParameterServer.Wire;

/// <summary>
/// One side of a stream of messages. Large pieces go between user memory and the socket with no copy but the kernel's
/// and the cipher's; small ones are gathered. One thread at a time writes and one reads; they may be two.
/// </summary>
/// <remarks>
/// <para>
/// Tensors are large and sent every step, so they go straight from memory to a socket, behind a short header. gRPC would copy them into
/// messages and split them into HTTP/2 frames. Messages to the coordinator are small and rare, and use gRPC (<c>control.proto</c>): a
/// broken stream signals a failure, fields can be added later, and health checks and reflection are built in. Both kinds of connection
/// start with the same authentication handshake. The cost is that servers speak two protocols, and that this one must validate every length
/// itself.
/// </para>
/// <para>
/// Federated learning is the exception: models and updates use gRPC, in 64 KiB chunks (<c>federation.proto</c>). Devices connect over
/// untrusted networks with TLS, may run another version, and send only one update per round, so an extra copy does not matter.
/// </para>
/// </remarks>
internal sealed class DataConnection : IDisposable
{
    private const int GatherBytes = 64 * 1024;
    private const int SliceMicroseconds = 50_000;

    private readonly PeerStream stream;
    private readonly byte[] gathered = new byte[GatherBytes];
    private int pending;

    /// <param name="connection">Authenticated, and owned from now on.</param>
    /// <param name="line">The slower line by which bytes leave; null where none is emulated.</param>
    public DataConnection(PeerStream connection, EmulatedLink? line = null)
    {
        stream = line?.Carry(connection) ?? connection;
        Socket socket = stream.Socket;
        socket.Blocking = false;
        IsLocal = socket.LocalEndPoint is IPEndPoint own && socket.RemoteEndPoint is IPEndPoint other && own.Address.Equals(other.Address);
    }

    /// <summary>True if the other side is on this host, and nothing pretends otherwise.</summary>
    public bool IsLocal { get; }

    public long BytesSent { get; private set; }

    public long BytesReceived { get; private set; }

    /// <summary>Called about every 50 ms of a wait, with how long no byte has moved; what it throws ends the wait.</summary>
    public Action<TimeSpan>? Waiting { get; set; }

    public void Write(in MessageHeader header) => Write(MemoryMarshal.AsBytes(new ReadOnlySpan<MessageHeader>(in header)));

    /// <exception cref="IOException">The connection is lost.</exception>
    public void Write(ReadOnlySpan<byte> bytes)
    {
        if (bytes.Length > gathered.Length - pending) Flush();
        if (bytes.Length >= gathered.Length)
        {
            Send(bytes);
            return;
        }

        bytes.CopyTo(gathered.AsSpan(pending));
        pending += bytes.Length;
    }

    /// <summary>Writes a table's number, the count and ids of some of its rows, and their gradients if there are any.</summary>
    public void WriteRows(int table, ReadOnlySpan<long> ids, ReadOnlySpan<float> gradients = default)
    {
        Write(MemoryMarshal.AsBytes<int>([table, ids.Length]));
        Write(MemoryMarshal.AsBytes(ids));
        Write(MemoryMarshal.AsBytes(gradients));
    }

    /// <exception cref="IOException">The connection is lost.</exception>
    public void Flush()
    {
        int count = pending;
        pending = 0;
        if (count > 0) Send(gathered.AsSpan(0, count));
    }

    /// <exception cref="IOException">The connection is lost.</exception>
    public MessageHeader ReadHeader()
    {
        var header = default(MessageHeader);
        Read(MemoryMarshal.AsBytes(new Span<MessageHeader>(ref header)));
        return header;
    }

    /// <summary>Reads the whole payload that follows a header, after checking its length.</summary>
    /// <exception cref="InvalidDataException">The length is negative or above <paramref name="limit"/>.</exception>
    /// <exception cref="IOException">The connection is lost.</exception>
    public byte[] ReadPayload(in MessageHeader header, int limit)
    {
        if (header.PayloadBytes < 0 || header.PayloadBytes > limit)
        {
            throw new InvalidDataException($"a {header.Kind} message announces {header.PayloadBytes} bytes; at most {limit} are allowed");
        }

        var payload = new byte[header.PayloadBytes];
        Read(payload);
        return payload;
    }

    /// <summary>Fills <paramref name="destination"/>.</summary>
    /// <exception cref="IOException">The connection is lost.</exception>
    public void Read(Span<byte> destination)
    {
        long moved = Stopwatch.GetTimestamp();
        while (!destination.IsEmpty)
        {
            int received = stream.TryRead(destination);
            if (received == 0)
            {
                Wait(SelectMode.SelectRead, moved);
                continue;
            }

            if (received < 0) throw new IOException("the connection was closed by the other side");
            BytesReceived += received;
            destination = destination[received..];
            moved = Stopwatch.GetTimestamp();
        }
    }

    /// <summary>Closes the stream, which ends the waits of both threads with an <see cref="IOException"/>.</summary>
    public void Dispose() => stream.Dispose();

    private void Send(ReadOnlySpan<byte> bytes)
    {
        long moved = Stopwatch.GetTimestamp();
        while (!bytes.IsEmpty)
        {
            int sent = stream.TryWrite(bytes);
            if (sent == 0)
            {
                Wait(SelectMode.SelectWrite, moved);
                continue;
            }

            BytesSent += sent;
            bytes = bytes[sent..];
            moved = Stopwatch.GetTimestamp();
        }
    }

    private void Wait(SelectMode mode, long moved)
    {
        if (!stream.Poll(SliceMicroseconds, mode)) Waiting?.Invoke(Stopwatch.GetElapsedTime(moved));
    }
}
