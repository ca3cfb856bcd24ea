using Skein.Collectives.Connections;
using Skein.Core.Chaos;

namespace Skein.Collectives.Transports.Tcp;

/// <summary>
/// Streams over TCP: one authenticated connection per direction of a pair, opened by the sender when it first sends.
/// Bytes go between user memory and the socket with no copy but the kernel's; a header and its payload go in one call.
/// An encrypted connection adds the cipher's pass, on the calling thread.
/// </summary>
/// <remarks>
/// If two ranks shared one connection, they would have to either agree on who opens it, which can leave one waiting for a peer that never
/// connects, or handle both opening it at once. The cost is a second file descriptor for each pair that sends both ways. Several
/// connections per direction might help on fast networks; that is untested.
/// <para>A rank opens its connections concurrently when a collective first needs them, which takes four round trips.</para>
/// <para>The sockets' buffer sizes are left to the kernel, because a fixed size turns off its tuning.</para>
/// <para>
/// For choosing a limit of open files: data parallel training uses up to four groups, each with its own connections. Among N ranks, a rank
/// needs up to about 4 log₂N sockets for a group's barriers, all-reduces and broadcasts. All-to-all, small all-gathers, and large
/// reductions between distant hosts need 2(N − 1) on up to 64 ranks, and all-to-all needs about 4√N on more. The root of a gather or
/// scatter needs N − 1. Failure detection and the store need one each, but N on rank 0 and in the store's process. Each socket uses a file
/// descriptor, and the .NET runtime needs about 150 more.
/// </para>
/// </remarks>
/// <param name="rank">This process's rank in the group.</param>
/// <param name="isLocal">For each rank whether it is on this host.</param>
/// <param name="open">Connects to a rank of the group.</param>
internal sealed class TcpTransport(int rank, bool[] isLocal, Func<int, TimeSpan, Task<PeerStream>> open)
    : Transport(rank, isLocal.Length)
{
    private static readonly InjectedFaults Faults = InjectedFaults.OfThisProcess;

    private readonly Connection?[] outgoing = new Connection?[isLocal.Length];
    private readonly Connection?[] incoming = new Connection?[isLocal.Length];
    private readonly Task?[] openings = new Task?[isLocal.Length];
    private readonly object gate = new();
    private bool disposed;

    public override bool UsesSockets => true;

    public override string Name => "tcp";

    /// <summary>The most bytes in one send or receive. It is larger than in other transports, because each costs a system call.</summary>
    public override int PieceBytes => 1024 * 1024;

    /// <summary>
    /// Returns whether a peer last ran on this thread's core, so that spinning here would keep it from running. Linux reveals that for a
    /// peer on the same host, whose bytes arrive on the core that has sent them.
    /// </summary>
    public override bool HasThisCore(int peer) =>
        isLocal[peer] && Volatile.Read(ref incoming[peer]) is { } connection && SystemSockets.Current.ArrivesOnThisCore(connection.Handle);

    public override double ReadRoundTripSeconds(int peer) =>
        SystemSockets.Current.ReadRoundTripSeconds(outgoing[peer]!.Stream.Socket) ?? double.PositiveInfinity;

    public override void BeginConnect(int peer, TimeSpan timeout)
    {
        if (Volatile.Read(ref outgoing[peer]) is not null) return;
        lock (openings) openings[peer] ??= OpenAsync(peer, timeout);
    }

    public override void Connect(int peer, TimeSpan timeout)
    {
        if (Volatile.Read(ref outgoing[peer]) is not null) return;
        BeginConnect(peer, timeout);
        openings[peer]!.Block();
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
        try
        {
            return connection.Encrypted?.TryWrite(header, payload) ?? SystemSockets.Current.TrySend(connection.Handle, header, payload);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            throw new PeerUnreachable(peer, connection.Encrypted is null ? $"cannot send to it: {error.Message}" : error.Message, error);
        }
    }

    public override int TryReceive(int peer, Span<byte> header, Span<byte> payload)
    {
        if (Faults.IsCutOff || Volatile.Read(ref incoming[peer]) is not { } connection) return 0;
        int received;
        try
        {
            received = connection.Encrypted?.TryRead(header.IsEmpty ? payload : header)
                ?? SystemSockets.Current.TryReceive(connection.Handle, header, payload);
        }
        catch (Exception error) when (error is IOException or ObjectDisposedException)
        {
            string reason = connection.Encrypted is null ? $"cannot receive from it: {error.Message}" : error.Message;
            throw new PeerUnreachable(peer, reason, error);
        }

        return received >= 0 ? received : throw new PeerUnreachable(peer, "the connection was closed by the other side");
    }

    public override void Wait(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers, int milliseconds)
    {
        if (Faults.IsCutOff)
        {
            Faults.Reconnection.Wait(milliseconds);
            return;
        }

        Span<nint> writers = stackalloc nint[sendPeers.Length], readers = stackalloc nint[receivePeers.Length];
        for (int index = 0; index < sendPeers.Length; index++) writers[index] = outgoing[sendPeers[index]]!.Handle;
        int count = 0;
        foreach (int peer in receivePeers)
        {
            Connection? connection = Volatile.Read(ref incoming[peer]);
            if (connection is { Encrypted.HasBuffered: true }) return;
            if (connection is not null) readers[count++] = connection.Handle;
            // A peer that has not connected yet cannot be polled; look again soon.
            else milliseconds = Math.Min(milliseconds, 1);
        }

        SystemSockets.Current.Wait(writers, readers[..count], milliseconds);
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

    private async Task OpenAsync(int peer, TimeSpan timeout)
    {
        PeerStream stream = await open(peer, timeout).ConfigureAwait(false);
        lock (gate)
        {
            if (disposed) stream.Dispose();
            ObjectDisposedException.ThrowIf(disposed, this);
            Volatile.Write(ref outgoing[peer], new Connection(stream));
        }
    }

    /// <summary>A stream that never blocks, and the socket under it.</summary>
    private sealed class Connection
    {
        public Connection(PeerStream stream)
        {
            stream.Socket.Blocking = false;
            Stream = stream;
            Handle = stream.Socket.Handle;
            SystemSockets.Current.LeaveRuntimePolling(Handle);
        }

        public PeerStream Stream { get; }

        public EncryptedStream? Encrypted => Stream as EncryptedStream;

        public nint Handle { get; }
    }
}
