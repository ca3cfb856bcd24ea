using System.Runtime.InteropServices;
using Skein.Collectives.Chaos;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Transports.SharedMemory;

namespace Skein.Collectives.Transports.Tcp;

/// <summary>
/// Streams over TCP: one authenticated connection per direction of a pair, opened by the sender when it first sends.
/// Bytes go between user memory and the socket with no copy but the kernel's; a header and its payload go in one call.
/// An encrypted connection adds the cipher's pass, on the calling thread.
/// </summary>
/// <param name="rank">This process's rank in the group.</param>
/// <param name="isLocal">For each rank whether it is on this host.</param>
/// <param name="open">Connects to a rank of the group.</param>
internal sealed unsafe partial class TcpTransport(int rank, bool[] isLocal, Func<int, TimeSpan, PeerStream> open)
    : Transport(rank, isLocal.Length)
{
    private const short Readable = 1;
    private const short Writable = 4;
    private const int TryAgain = 11;
    private const int TryAgainMac = 35;
    private const int Interrupted = 4;
    private const int SocketLevel = 1;
    private const int IncomingCore = 49;

    private static readonly InjectedFaults Faults = InjectedFaults.OfThisProcess;

    private readonly Connection?[] outgoing = new Connection?[isLocal.Length];
    private readonly Connection?[] incoming = new Connection?[isLocal.Length];
    private readonly object gate = new();
    private bool disposed;

    public override string Name => "tcp";

    /// <summary>Larger than the others': each piece costs calls into the kernel, which copies while this side reduces.</summary>
    public override int PieceBytes => 1024 * 1024;

    /// <summary>On Linux the bytes of a host's own ranks come in on the core of the sender.</summary>
    public override bool HasThisCore(int peer)
    {
        if (!OperatingSystem.IsLinux() || !isLocal[peer] || Volatile.Read(ref incoming[peer]) is not { } connection) return false;
        int core, length = sizeof(int);
        return getsockopt(connection.Descriptor, SocketLevel, IncomingCore, &core, &length) == 0 && core + 1 == Posix.CurrentCore;
    }

    public override void Connect(int peer, TimeSpan timeout)
    {
        if (Volatile.Read(ref outgoing[peer]) is not null) return;
        lock (gate) outgoing[peer] ??= new Connection(open(peer, timeout));
    }

    /// <summary>Takes over the connection that <paramref name="peer"/> has opened to send on. May come from any thread.</summary>
    public void Adopt(int peer, PeerStream stream)
    {
        lock (gate)
        {
            if (disposed || peer < 0 || peer >= WorldSize || incoming[peer] is not null) stream.Dispose();
            else Volatile.Write(ref incoming[peer], new Connection(stream));
        }
    }

    public override int TrySend(int peer, ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        if (Faults.IsCutOff) return 0;
        Connection connection = outgoing[peer]!;
        if (connection.Encrypted is { } encrypted) return TrySend(peer, encrypted, header, payload);
        int descriptor = connection.Descriptor;
        fixed (byte* first = header, second = payload)
        {
            var parts = new Parts(first, header.Length, second, payload.Length);
            nint sent = header.IsEmpty
                ? send(descriptor, second, payload.Length, 0)
                : writev(descriptor, &parts, payload.IsEmpty ? 1 : 2);
            return sent >= 0 ? (int)sent : Nothing(peer, "send to");
        }
    }

    public override int TryReceive(int peer, Span<byte> header, Span<byte> payload)
    {
        if (Faults.IsCutOff || Volatile.Read(ref incoming[peer]) is not { } connection) return 0;
        if (connection.Encrypted is { } encrypted) return TryReceive(peer, encrypted, header.IsEmpty ? payload : header);
        int descriptor = connection.Descriptor;
        fixed (byte* first = header, second = payload)
        {
            var parts = new Parts(first, header.Length, second, payload.Length);
            nint received = header.IsEmpty
                ? recv(descriptor, second, payload.Length, 0)
                : readv(descriptor, &parts, payload.IsEmpty ? 1 : 2);
            if (received > 0) return (int)received;
            if (received == 0) throw Closed(peer);
            return Nothing(peer, "receive from");
        }
    }

    public override void Wait(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers, int milliseconds)
    {
        if (Faults.IsCutOff)
        {
            Faults.Reconnection.Wait(milliseconds);
            return;
        }

        Span<PollEntry> entries = stackalloc PollEntry[sendPeers.Length + receivePeers.Length];
        int count = 0;
        foreach (int peer in sendPeers) entries[count++] = new PollEntry(outgoing[peer]!.Descriptor, Writable);
        foreach (int peer in receivePeers)
        {
            Connection? connection = Volatile.Read(ref incoming[peer]);
            if (connection is { Encrypted.HasBuffered: true }) return;
            if (connection is not null) entries[count++] = new PollEntry(connection.Descriptor, Readable);
            // A peer that has not connected yet cannot be polled; look again soon.
            else milliseconds = Math.Min(milliseconds, 1);
        }

        fixed (PollEntry* first = entries) _ = poll(first, (nuint)count, milliseconds);
    }

    public override void Dispose()
    {
        lock (gate)
        {
            disposed = true;
            foreach (Connection? connection in outgoing) connection?.Stream.Dispose();
            foreach (Connection? connection in incoming) connection?.Stream.Dispose();
        }
    }

    private static int TrySend(int peer, EncryptedStream stream, ReadOnlySpan<byte> header, ReadOnlySpan<byte> payload)
    {
        try
        {
            return stream.TryWrite(header, payload);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            throw new PeerUnreachable(peer, error.Message, error);
        }
    }

    private static int TryReceive(int peer, EncryptedStream stream, Span<byte> buffer)
    {
        int received;
        try
        {
            received = stream.TryRead(buffer);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            throw new PeerUnreachable(peer, error.Message, error);
        }

        return received >= 0 ? received : throw Closed(peer);
    }

    private static int Nothing(int peer, string what)
    {
        int error = Marshal.GetLastPInvokeError();
        if (error is TryAgain or TryAgainMac or Interrupted) return 0;
        throw new PeerUnreachable(peer, $"cannot {what} it: {Marshal.GetPInvokeErrorMessage(error)}");
    }

    private static PeerUnreachable Closed(int peer) => new(peer, "the connection was closed by the other side");

    /// <summary>A stream that never blocks, and the descriptor under it.</summary>
    private sealed class Connection
    {
        public Connection(PeerStream stream)
        {
            stream.Socket.Blocking = false;
            Stream = stream;
            Descriptor = (int)stream.Socket.Handle;
            RuntimePolling.Leave(Descriptor);
        }

        public PeerStream Stream { get; }

        public EncryptedStream? Encrypted => Stream as EncryptedStream;

        public int Descriptor { get; }
    }

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint writev(int socket, Parts* parts, int count);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint readv(int socket, Parts* parts, int count);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint send(int socket, byte* bytes, nint length, int flags);

    [LibraryImport("libc", SetLastError = true)]
    private static partial nint recv(int socket, byte* bytes, nint length, int flags);

    [LibraryImport("libc", SetLastError = true)]
    private static partial int poll(PollEntry* entries, nuint count, int milliseconds);

    [LibraryImport("libc")]
    private static partial int getsockopt(int socket, int level, int option, void* value, int* length);

    /// <summary>Two of the C library's <c>iovec</c>.</summary>
    private readonly struct Parts(byte* first, nint firstLength, byte* second, nint secondLength)
    {
        public readonly byte* First = first;
        public readonly nint FirstLength = firstLength;
        public readonly byte* Second = second;
        public readonly nint SecondLength = secondLength;
    }

    /// <summary>The C library's <c>pollfd</c>.</summary>
    private readonly struct PollEntry(int descriptor, short events)
    {
        public readonly int Descriptor = descriptor;
        public readonly short Events = events;
        public readonly short Returned = 0;
    }
}
