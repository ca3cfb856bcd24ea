namespace Skein.Collectives.Algorithms;

/// <summary>
/// Ring all-reduce (Patarasuk and Yuan 2009), as in Gloo and NCCL. The buffer is split into one chunk for each of the N ranks. In every
/// step, each rank sends one chunk to its right neighbour and receives one from its left neighbour.
/// </summary>
/// <remarks>
/// In step s, the rank at position p of the ring sends chunk p - s and receives chunk p - s - 1 (modulo N), which it sends on in the next
/// step. The first N - 1 steps are a reduce-scatter, and add the received chunk to the local one. The last N - 1 steps are an all-gather,
/// and overwrite the local chunk. With three ranks, rank 0 does this:
/// <code>
/// step   sends     receives
///  0     chunk 0   chunk 2, and adds it
///  1     chunk 2   chunk 1, and adds it: chunk 1 is now the sum over all ranks
///  2     chunk 1   chunk 0, the final sum
///  3     chunk 0   chunk 2, the final sum
/// </code>
/// <para>
/// The steps are pipelined: a rank forwards the start of a chunk while the rest is still arriving, so sending and receiving count their
/// steps separately. That keeps the link busy during the network's latency, and while this thread waits for a core that the backward pass
/// uses. Chunk c is always summed in ring order from position c, so the result does not depend on timing.
/// </para>
/// <para>A chunk arrives in "pieces", each of which fits the scratch memory. A piece is reduced and forwarded in smaller "blocks".</para>
/// </remarks>
/// <param name="links">This rank's nonblocking connections to its peers.</param>
/// <param name="call">The collective, which gives the element type and the reduction.</param>
/// <param name="ring">The participating ranks, in ring order.</param>
/// <param name="buffer">The chunks, one after another, which are reduced in place.</param>
/// <param name="starts">The byte offset of each chunk, followed by the buffer's length. Chunks may be empty.</param>
/// <param name="rankCounts">
/// The number of ranks already reduced into each participant's buffer, as in a hierarchical all-reduce; null for one each.
/// </param>
internal unsafe ref struct RingAllReduce(
    Links links, CollectiveCall call, int[] ring, byte* buffer, ReadOnlySpan<nint> starts, int[]? rankCounts = null)
{
    // Received bytes are reduced and forwarded in multiples of this size, which is worth a system call. It is a multiple of every SIMD
    // width, so it cannot change the result.
    private const int BlockBytes = 32 << 10;

    private readonly int position = Array.IndexOf(ring, links.Rank);
    private readonly ReadOnlySpan<nint> starts = starts;
    private int sendStep, receiveStep, endStep;
    private Links.Stream outgoing, arriving;

    // The bytes at the start of the arriving chunk that are already in the buffer, and so can be forwarded.
    private nint readyBytes;

    // The number of ranks summed into the arriving chunk. An average is divided once a sum covers all ranks.
    private int arrivingRanks;

    private readonly bool IsSending => sendStep < endStep;

    private readonly bool IsReceiving => receiveStep < endStep;

    private readonly bool IsReduceScatterStep => receiveStep < ring.Length - 1;

    /// <summary>All-reduces a call's output buffer in even chunks.</summary>
    public static void Run(Links links, CollectiveCall call, int[] ring, int[]? rankCounts = null)
    {
        Span<nint> starts = stackalloc nint[ring.Length + 1];
        Bruck.ComputePartOffsets(call.Count, call.ElementSize, ring.Length, starts);
        new RingAllReduce(links, call, ring, call.Output, starts, rankCounts).Run();
    }

    /// <summary>Runs all steps.</summary>
    public void Run() => RunSteps(0, 2 * (ring.Length - 1));

    /// <summary>Runs the first half, after which the rank at position p has the sum of chunk p + 1.</summary>
    public void ReduceScatter() => RunSteps(0, ring.Length - 1);

    /// <summary>Runs the second half, to which the rank at position p contributes chunk p + 1.</summary>
    public void AllGather() => RunSteps(ring.Length - 1, 2 * (ring.Length - 1));

    /// <summary>Alternates between sending and receiving whatever the connections allow without blocking.</summary>
    private void RunSteps(int first, int end)
    {
        sendStep = receiveStep = first;
        endStep = end;
        int right = ring[Wrap(position + 1)], left = ring[Wrap(position - 1)];
        links.Prepare(right);
        BeginSendStep(right);
        BeginReceiveStep(left);
        while (IsSending || IsReceiving)
        {
            nint sendableBytes = CountSendableBytes();
            bool progressed = false;
            if (IsSending) progressed |= Send(sendableBytes);
            if (IsReceiving) progressed |= Receive();

            // Without progress, wait until the right neighbour can take bytes or the left one has sent some. -1 stands for no peer.
            bool hasUnsentBytes = sendableBytes > outgoing.Done;
            if (progressed) links.Progressed();
            else links.Idle(sendPeer: hasUnsentBytes ? right : -1, receivePeer: IsReceiving ? left : -1);
        }
    }

    private void BeginSendStep(int right)
    {
        int chunk = position - sendStep;
        outgoing = new Links.Stream(right, ChunkAddress(chunk), ChunkBytes(chunk));
    }

    /// <summary>Returns how much of the outgoing chunk is ready. Each step but the first sends what the previous step received.</summary>
    private readonly nint CountSendableBytes()
    {
        if (!IsSending) return 0;
        if (sendStep <= receiveStep) return outgoing.Length;
        bool isChunkArriving = sendStep == receiveStep + 1;
        return isChunkArriving ? readyBytes : 0;
    }

    /// <summary>Sends bytes of the outgoing chunk, and starts the next step once all are sent. Returns whether it progressed.</summary>
    private bool Send(nint sendableBytes)
    {
        bool progressed = links.Push(ref outgoing, sendableBytes);
        if (sendableBytes != outgoing.Length || !links.Sent(outgoing)) return progressed;
        sendStep++;
        if (IsSending) BeginSendStep(outgoing.Peer);
        return true;
    }

    private void BeginReceiveStep(int left)
    {
        // The all-gather receives straight into the buffer. The reduce-scatter receives into scratch memory, which holds only one piece
        // of the chunk (Links.PieceBytes), so the stream wraps around in it.
        int chunk = position - receiveStep - 1;
        byte* target = IsReduceScatterStep ? links.Scratch : ChunkAddress(chunk);
        arriving = new Links.Stream(left, target, ChunkBytes(chunk)) { Wraps = IsReduceScatterStep };
        arrivingRanks += RankCountAt(chunk);
        readyBytes = 0;
    }

    /// <summary>Receives and reduces bytes, and starts the next step once the chunk is complete. Returns whether it progressed.</summary>
    private bool Receive()
    {
        bool progressed = links.Pull(ref arriving);
        nint arrivedBytes = CountArrivedBytesInBlocks();
        if (IsReduceScatterStep && arrivedBytes > readyBytes)
        {
            byte* localValues = ChunkAddress(position - receiveStep - 1) + readyBytes;
            byte* receivedValues = arriving.Bytes + (readyBytes % links.PieceBytes);
            links.Accumulate(call, localValues, receivedValues, arrivedBytes - readyBytes, RankCountAt(position), arrivingRanks);
        }

        readyBytes = arrivedBytes;
        if (!links.Received(arriving)) return progressed;
        receiveStep++;
        if (IsReceiving) BeginReceiveStep(arriving.Peer);
        return true;
    }

    /// <summary>Rounds the received bytes down to whole blocks, except at the end of a piece, which the next piece overwrites.</summary>
    private readonly nint CountArrivedBytesInBlocks()
    {
        if (arriving.AtPieceEnd(links.PieceBytes)) return arriving.Done;
        // Blocks count from the start of the current piece. The subtracted bytes are those of its last, incomplete block.
        return arriving.Done - (arriving.Done % links.PieceBytes % BlockBytes);
    }

    // Indices of chunks and positions go down to -2N.
    private readonly int Wrap(int index) => (index + (2 * ring.Length)) % ring.Length;

    private readonly int RankCountAt(int ringPosition) => rankCounts?[Wrap(ringPosition)] ?? 1;

    private readonly byte* ChunkAddress(int chunk) => buffer + starts[Wrap(chunk)];

    private readonly nint ChunkBytes(int chunk) => starts[Wrap(chunk) + 1] - starts[Wrap(chunk)];
}
