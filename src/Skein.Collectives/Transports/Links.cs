using Skein.Collectives.Recording;
using Skein.Collectives.Reduction;
using Skein.Core.Memory;

namespace Skein.Collectives.Transports;

/// <summary>
/// The streams of one call: puts the call's signature ahead of the first bytes to each peer, checks the one that
/// comes in, and moves bytes both ways at once. What the algorithms are written on. One call at a time.
/// </summary>
/// <remarks>
/// A signature holds the group, sequence number, collective, dtype, operation, algorithm, root and element count.
/// </remarks>
internal sealed unsafe class Links(Transport transport, Waiting waiting, int[] members, TimeSpan timeout) : IDisposable
{
    private readonly int[] headerSent = new int[members.Length];
    private readonly int[] headerReceived = new int[members.Length];
    private readonly CallSignature[] incoming = new CallSignature[members.Length];
    private readonly int[] waitSend = new int[members.Length];
    private readonly int[] waitReceive = new int[members.Length];
    private readonly int pieceBytes = transport.PieceBytes;
    private byte* scratch;
    private nint scratchBytes;
    private byte* workspace;
    private nint workspaceBytes;
    private CallSignature signature;
    private CallSignature expected;

    // 0 in a call that is not traced.
    private long chunkBegan;

    public int Rank => transport.Rank;

    public int WorldSize => transport.WorldSize;

    /// <inheritdoc cref="Transport.UsesSockets"/>
    public bool UsesSockets => transport.UsesSockets;

    /// <summary>The piece in which streams are cut, in bytes; reductions start when a piece is complete.</summary>
    public nint PieceBytes => pieceBytes;

    /// <summary>Bytes that this rank has sent since it joined, signatures included.</summary>
    public long BytesSent { get; private set; }

    public void Begin(in CallSignature call)
    {
        signature = expected = call;
        Array.Clear(headerSent);
        Array.Clear(headerReceived);
        waiting.Progressed();
        chunkBegan = TraceLog.OfThisProcess.IsOn ? RecorderFile.Now : 0;
    }

    /// <summary>Memory for one piece, which <see cref="ExchangeReduce"/> uses too.</summary>
    public byte* Scratch => ReserveScratch(pieceBytes);

    /// <summary>Returns that memory, with room for at least so many bytes.</summary>
    public byte* ReserveScratch(nint bytes) => Reserve(ref scratch, ref scratchBytes, bytes);

    /// <summary>Memory for whole segments, reused from call to call; it lives until the next request.</summary>
    public byte* Workspace(nint bytes) => Reserve(ref workspace, ref workspaceBytes, bytes);

    /// <summary>
    /// Sends to <paramref name="to"/> while receiving from <paramref name="from"/>; either may be -1 for nobody.
    /// Zero bytes still carry the signature.
    /// </summary>
    public void Exchange(int to, byte* send, nint sendBytes, int from, byte* receive, nint receiveBytes)
    {
        var outgoing = new Stream(to, send, sendBytes);
        var arriving = new Stream(from, receive, receiveBytes);
        Prepare(to);
        while (true)
        {
            bool moved = Push(ref outgoing, outgoing.Length);
            moved |= Pull(ref arriving);
            bool sent = Sent(outgoing), received = Received(arriving);
            if (sent && received) return;
            if (moved) waiting.Progressed();
            else Idle(sent ? -1 : to, received ? -1 : from);
        }
    }

    /// <summary>
    /// Exchanges with every other rank at once, as <see cref="Exchange"/> does with one, so that the network's delay counts
    /// once.
    /// </summary>
    /// <param name="outgoing">One stream to each other rank.</param>
    /// <param name="arriving">One stream from each other rank.</param>
    /// <param name="sends">For calls whose counts differ from pair to pair: what each peer gets.</param>
    /// <param name="receives">And what comes from each.</param>
    public void ExchangeAll(Span<Stream> outgoing, Span<Stream> arriving, long[]? sends = null, long[]? receives = null)
    {
        foreach (Stream stream in outgoing) transport.BeginConnect(stream.Peer, timeout);
        foreach (Stream stream in outgoing) Prepare(stream.Peer);
        while (true)
        {
            bool moved = false;
            int unsent = 0, unreceived = 0;
            foreach (ref Stream stream in outgoing)
            {
                if (Sent(stream)) continue;
                if (sends is not null) SetPairCounts(sends[stream.Peer], receives![stream.Peer]);
                moved |= Push(ref stream, stream.Length);
                if (!Sent(stream)) waitSend[unsent++] = stream.Peer;
            }

            foreach (ref Stream stream in arriving)
            {
                if (Received(stream)) continue;
                if (sends is not null) SetPairCounts(sends[stream.Peer], receives![stream.Peer]);
                moved |= Pull(ref stream);
                if (!Received(stream)) waitReceive[unreceived++] = stream.Peer;
            }

            if (unsent + unreceived == 0) return;
            if (moved) waiting.Progressed();
            else Idle(waitSend.AsSpan(0, unsent), waitReceive.AsSpan(0, unreceived));
        }
    }

    public void Send(int to, byte* bytes, nint length) => Exchange(to, bytes, length, -1, null, 0);

    public void Receive(int from, byte* bytes, nint length) => Exchange(-1, null, 0, from, bytes, length);

    /// <summary>
    /// Sends like <see cref="Exchange"/>, and combines what arrives into <paramref name="accumulator"/> piece by
    /// piece, so that the reduction overlaps with the transfer.
    /// </summary>
    public void ExchangeReduce(
        int to, byte* send, nint sendBytes, int from, byte* accumulator, nint receiveBytes, CollectiveCall call,
        int localRanks, int arrivingRanks)
    {
        var outgoing = new Stream(to, send, sendBytes);
        var arriving = new Stream(from, Scratch, receiveBytes) { Wraps = true };
        Prepare(to);
        while (true)
        {
            bool moved = Push(ref outgoing, outgoing.Length);
            nint before = arriving.Done;
            moved |= Pull(ref arriving);
            if (arriving.Done != before && arriving.AtPieceEnd(pieceBytes))
            {
                nint start = (arriving.Done - 1) / pieceBytes * pieceBytes;
                Accumulate(call, accumulator + start, scratch, arriving.Done - start, localRanks, arrivingRanks);
            }

            bool sent = Sent(outgoing), received = Received(arriving);
            if (sent && received) return;
            if (moved) waiting.Progressed();
            else Idle(sent ? -1 : to, received ? -1 : from);
        }
    }

    /// <summary>Combines two partial results; when all ranks are in, an average is divided by their number.</summary>
    /// <param name="call">Says how.</param>
    /// <param name="accumulator">A partial result, replaced.</param>
    /// <param name="operand">The partial result of other ranks.</param>
    /// <param name="bytes">As long is each.</param>
    /// <param name="localRanks">How many ranks the accumulator stands for.</param>
    /// <param name="arriving">How many the operand stands for.</param>
    public void Accumulate(CollectiveCall call, byte* accumulator, byte* operand, nint bytes, int localRanks, int arriving)
    {
        if (!transport.CarriesPayloads) return;
        nint count = bytes / call.ElementSize;
        if (call is { Operation: ReduceOperation.Average, Type: ElementType.Float16 or ElementType.BFloat16 })
        {
            HalfAverage.Accumulate(call.Type, (ushort*)accumulator, (ushort*)operand, count, localRanks, arriving, WorldSize);
            return;
        }

        int divisor = localRanks + arriving == WorldSize ? call.Divisor(WorldSize) : 1;
        ReductionKernels.Accumulate(call.Type, call.Operation, accumulator, operand, count, divisor);
    }

    /// <inheritdoc cref="Transport.ReadRoundTripSeconds"/>
    public double ReadRoundTripSeconds(int peer)
    {
        Prepare(peer);
        return transport.ReadRoundTripSeconds(peer);
    }

    public void Prepare(int peer)
    {
        if (peer >= 0) transport.Connect(peer, timeout);
    }

    /// <summary>
    /// Opens the streams to all <paramref name="peers"/> that this rank will send to, so that their handshakes overlap. It skips -1, this
    /// rank and open streams.
    /// </summary>
    public void Prepare(ReadOnlySpan<int> peers)
    {
        foreach (int peer in peers)
        {
            if (peer >= 0 && peer != Rank) transport.BeginConnect(peer, timeout);
        }

        foreach (int peer in peers)
        {
            if (peer != Rank) Prepare(peer);
        }
    }

    /// <summary>Moves what goes now of the stream's first <paramref name="available"/> bytes; returns whether any did.</summary>
    public bool Push(ref Stream stream, nint available)
    {
        if (stream.Peer < 0) return false;
        int header = headerSent[stream.Peer];
        nint end = Math.Min(available, stream.NextPieceEnd(pieceBytes));
        if (header == CallSignature.Size && stream.Done >= end) return false;
        var payload = new ReadOnlySpan<byte>(stream.Bytes + stream.Done, (int)(end - stream.Done));
        int moved = transport.TrySend(stream.Peer, signature.Bytes[header..], payload);
        if (moved == 0) return false;
        BytesSent += moved;
        int ofHeader = Math.Min(moved, CallSignature.Size - header);
        headerSent[stream.Peer] = header + ofHeader;
        stream.Done += moved - ofHeader;
        return true;
    }

    /// <summary>Takes what has arrived, up to the end of the current piece; returns whether anything came.</summary>
    public bool Pull(ref Stream stream)
    {
        if (stream.Peer < 0) return false;
        int header = headerReceived[stream.Peer];
        nint end = stream.NextPieceEnd(pieceBytes);
        if (header == CallSignature.Size && stream.Done >= end) return false;
        nint offset = stream.Wraps ? stream.Done % pieceBytes : stream.Done;
        var payload = new Span<byte>(stream.Bytes + offset, (int)(end - stream.Done));
        if (header == CallSignature.Size)
        {
            int got = transport.TryReceive(stream.Peer, default, payload);
            Advance(ref stream, got);
            return got > 0;
        }

        Span<byte> theirs = MemoryMarshal.AsBytes(incoming.AsSpan(stream.Peer, 1));
        int moved = transport.TryReceive(stream.Peer, theirs[header..], payload);
        if (moved == 0) return false;
        int ofHeader = Math.Min(moved, CallSignature.Size - header);
        headerReceived[stream.Peer] = header + ofHeader;
        Advance(ref stream, moved - ofHeader);
        if (headerReceived[stream.Peer] < CallSignature.Size) return true;

        long announced = incoming[stream.Peer].Count;
        if (stream.Limit > 0 && announced >= 0 && announced <= stream.Limit)
        {
            expected.Count = announced;
            stream.Length = (nint)announced;
        }

        CheckAgreement(stream.Peer, incoming[stream.Peer]);
        return true;
    }

    private void Advance(ref Stream arriving, int bytes)
    {
        arriving.Done += bytes;
        if (chunkBegan == 0 || bytes == 0 || !arriving.AtPieceEnd(pieceBytes)) return;
        // The wait for a chunk ends within it.
        waiting.Progressed();
        chunkBegan = TraceLog.OfThisProcess.AddChunk(members[arriving.Peer], ((arriving.Done - 1) % pieceBytes) + 1, chunkBegan);
    }

    public bool Sent(in Stream stream) =>
        stream.Peer < 0 || (stream.Done == stream.Length && headerSent[stream.Peer] == CallSignature.Size);

    public bool Received(in Stream stream) =>
        stream.Peer < 0 || (stream.Done == stream.Length && headerReceived[stream.Peer] == CallSignature.Size);

    public void Progressed() => waiting.Progressed();

    /// <summary>Waits until one of the two streams may move; -1 for neither.</summary>
    public void Idle(int sendPeer, int receivePeer)
    {
        waitSend[0] = sendPeer;
        waitReceive[0] = receivePeer;
        Idle(waitSend.AsSpan(0, sendPeer >= 0 ? 1 : 0), waitReceive.AsSpan(0, receivePeer >= 0 ? 1 : 0));
    }

    private void Idle(ReadOnlySpan<int> sendPeers, ReadOnlySpan<int> receivePeers)
    {
        int milliseconds = waiting.Idle(receivePeers.IsEmpty ? sendPeers[0] : receivePeers[0]);
        if (milliseconds > 0) transport.Wait(sendPeers, receivePeers, milliseconds);
    }

    /// <exception cref="CollectiveMismatchException">The peer is in another call.</exception>
    public void CheckAgreement(int peer, in CallSignature theirs)
    {
        if (!theirs.Equals(expected)) throw DescribeMismatch(peer, expected, theirs);
    }

    /// <summary>Returns the error for a peer that sends another number of elements than this rank expects from it.</summary>
    public CollectiveMismatchException DescribeMismatch(int peer, long expectedCount, long sentCount) =>
        DescribeMismatch(peer, signature with { Count = expectedCount }, signature with { Count = sentCount });

    private CollectiveMismatchException DescribeMismatch(int peer, in CallSignature local, in CallSignature theirs) => new(
        $"ranks disagree on the collective: rank {members[Rank]} called {waiting.InGroup(local.ToString())}, "
        + $"rank {members[peer]} called {theirs}; all ranks have to make the same calls with the same arguments in the same order");

    /// <summary>Sets what is sent to and expected from a peer, in a call where each pair has a count of its own.</summary>
    private void SetPairCounts(long sends, long receives)
    {
        signature.Count = sends;
        expected.Count = receives;
    }

    public void Dispose()
    {
        NativeMemory.AlignedFree(scratch);
        NativeMemory.AlignedFree(workspace);
        scratch = workspace = null;
        scratchBytes = workspaceBytes = 0;
    }

    private static byte* Reserve(ref byte* memory, ref nint length, nint bytes)
    {
        if (bytes > length)
        {
            NativeMemory.AlignedFree(memory);
            length = bytes;
            memory = NativePages.Allocate(bytes);
        }

        return memory;
    }

    /// <summary>One direction to or from one peer within a step, and how far it has come.</summary>
    internal struct Stream(int peer, byte* bytes, nint length)
    {
        public readonly int Peer = peer;
        public readonly byte* Bytes = bytes;
        public nint Length = length;
        public nint Done;

        /// <summary>Above 0, the most bytes of an arriving stream whose <see cref="Length"/> only its signature tells.</summary>
        public nint Limit;

        /// <summary>True when every piece is received at the start of the memory, to be used before the next comes.</summary>
        public bool Wraps;

        public readonly nint NextPieceEnd(nint piece) => Math.Min(Length, ((Done / piece) + 1) * piece);

        public readonly bool AtPieceEnd(nint piece) => Done == Length || Done % piece == 0;
    }
}
