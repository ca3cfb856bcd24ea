using Skein.Collectives.Recording;
using Skein.Collectives.Reduction;

namespace Skein.Collectives.Transports.SharedMemory;

/// <summary>
/// Collectives among ranks that have memory in common: each rank reduces its slice straight from its peers' memory.
/// Ordinary buffers pass through staging areas in chunks that stay in the cache; buffers from
/// <see cref="ProcessGroup.AllocateShared{T}"/> need no copy in or out.
/// </summary>
/// <remarks>
/// Each rank counts the chunks it has made readable (copied) and the slices it has reduced, and waits for its peers'
/// counts. The sum is always taken in rank order, so that it is the same on all ranks, at all sizes.
/// </remarks>
internal sealed unsafe partial class DirectMemory(
    SharedMemoryTransport transport, SharedLayout layout, SharedRegions regions, SpinWaiter patience, int[] members)
{
    /// <summary>Looks at a peer's count before the time is asked for: about two microseconds.</summary>
    private const int Looks = 4000;

    private readonly int rank = transport.Rank;
    private readonly int worldSize = transport.WorldSize;
    private readonly byte* segment = transport.Base;
    private readonly nint[] sources = new nint[transport.WorldSize];
    private readonly nint[] buffers = new nint[transport.WorldSize];
    private readonly PeerCopy copies = new();
    private long turn;
    private long staged;
    private int copied;
    private int reduced;
    private CallSignature current;
    private string? path;

    // 0 without a trace.
    private long chunkBegan;

    /// <summary>Bytes that this rank has made readable for others or written to their memory since it joined.</summary>
    public long BytesSent { get; private set; }

    /// <inheritdoc cref="ProcessGroup.MemoryPath"/>
    public string? Path => path is null || !copies.Streams ? path : path + ", streaming";

    public void Barrier(in CallSignature signature)
    {
        Arrive(signature, NextCall());
        Agree();
    }

    /// <summary>Each rank contributes <c>counts[rank]</c> elements; all ranks end with all of them, in rank order.</summary>
    public void AllGather(in CallSignature signature, CollectiveCall call)
    {
        long[] counts = call.SendCounts;
        int size = call.ElementSize;
        nint mine = (nint)counts[rank] * size;
        long longest = 0;
        foreach (long count in counts) longest = Math.Max(longest, count * size);
        nint own = 0;
        for (int r = 0; r < rank; r++) own += (nint)counts[r] * size;
        if (call.Output + own != call.Input) Copy(call.Output + own, call.Input, mine);
        Announce(signature, -1, 0);
        nint chunk = layout.StagingBytes;
        for (nint start = 0; start == 0 || start < longest; start += chunk)
        {
            nint length = Clamp(mine - start, chunk);
            byte* area = NextStaging(out long slot);
            Publish(area, call.Input + start, length);
            ArriveCopied();
            if (start == 0) Agree();
            nint offset = 0;
            for (int peer = 0; peer < worldSize; peer++)
            {
                nint theirs = (nint)counts[peer] * size;
                if (peer != rank)
                {
                    WaitCopied(peer, copied);
                    Fetch(peer, call.Output + offset + start, layout.Staging(segment, peer, slot), Clamp(theirs - start, chunk));
                }

                offset += theirs;
            }
        }
    }

    /// <summary>The root's buffer passes through its staging areas; the others copy it out.</summary>
    public void Broadcast(in CallSignature signature, CollectiveCall call)
    {
        nint bytes = (nint)call.Count * call.ElementSize;
        nint chunk = layout.StagingBytes;
        Announce(signature, -1, 0);
        for (nint start = 0; start == 0 || start < bytes; start += chunk)
        {
            nint length = Clamp(bytes - start, chunk);
            byte* area = NextStaging(out long slot);
            if (rank == call.Root) Publish(area, call.Output + start, length);
            ArriveCopied();
            if (start == 0) Agree();
            if (rank == call.Root) continue;
            WaitCopied(call.Root, copied);
            Fetch(call.Root, call.Output + start, layout.Staging(segment, call.Root, slot), length);
        }
    }

    /// <summary>Every rank ends with its part of the reduced whole; <paramref name="call"/>'s counts cut it.</summary>
    public void ReduceScatter(in CallSignature signature, CollectiveCall call)
    {
        int size = call.ElementSize;
        // A chunk takes the same range of every part, so that each chunk reduces a little of each rank's part.
        long perPart = Math.Max(1, layout.StagingBytes / size / worldSize);
        long longest = EvenParts.Length(call.Count, worldSize, 0);
        Announce(signature, -1, 0);
        for (long start = 0; start == 0 || start < longest; start += perPart)
        {
            byte* area = NextStaging(out long slot);
            for (int part = 0; part < worldSize; part++)
            {
                long length = Math.Clamp(EvenParts.Length(call.Count, worldSize, part) - start, 0, perPart);
                long from = EvenParts.Start(call.Count, worldSize, part) + start;
                if (part == rank) continue;
                Publish(area + (part * perPart * size), call.Input + (from * size), (nint)(length * size));
            }

            ArriveCopied();
            if (start == 0) Agree();
            long mine = Math.Clamp(EvenParts.Length(call.Count, worldSize, rank) - start, 0, perPart);
            for (int peer = 0; peer < worldSize; peer++)
            {
                if (peer != rank) WaitCopied(peer, copied);
                sources[peer] = peer == rank
                    ? (nint)(call.Input + ((EvenParts.Start(call.Count, worldSize, rank) + start) * size))
                    : (nint)(layout.Staging(segment, peer, slot) + (rank * perPart * size));
            }

            ReductionKernels.Reduce(
                call.Type, call.Operation, call.Output + (start * size), sources, (nint)mine, call.Divisor(worldSize));
            EndChunk(rank, mine * size);
        }
    }

    /// <summary>Returns where to write the next call.</summary>
    private DirectCall* NextCall() => layout.Call(segment, rank, ++turn);

    /// <summary>Shows a call whose payload follows through staging areas, or lies in a shared buffer.</summary>
    private void Announce(in CallSignature signature, int region, long offset)
    {
        DirectCall* call = NextCall();
        call->Region = region;
        call->Offset = offset;
        Arrive(signature, call);
    }

    /// <summary>Shows the call to the other ranks, for <see cref="Agree"/> there.</summary>
    private void Arrive(in CallSignature signature, DirectCall* call)
    {
        current = call->Signature = signature;
        EventCount.MoveTo(&call->Arrived, (int)turn);
        patience.Progressed();
        chunkBegan = TraceLog.OfThisProcess.IsOn ? RecorderFile.Now : 0;
    }

    /// <summary>Waits until all ranks have come to this call, and checks that it is the same one.</summary>
    private void Agree()
    {
        for (int peer = 0; peer < worldSize; peer++)
        {
            if (peer == rank) continue;
            DirectCall* call = layout.Call(segment, peer, turn);
            WaitFor(&call->Arrived, peer, (int)turn);
            if (!call->Signature.Equals(current))
            {
                throw new CollectiveMismatchException(
                    $"ranks disagree on the collective: rank {members[rank]} called {patience.InGroup(current.ToString())}, "
                    + $"rank {members[peer]} called {call->Signature}; "
                    + "all ranks have to make the same calls with the same arguments in the same order");
            }
        }
    }

    /// <summary>The staging area to fill next; its slot number is the same on all ranks.</summary>
    private byte* NextStaging(out long slot)
    {
        // With three areas in turn and every rank waiting for all at each chunk, the one from three chunks ago is free
        // once all have arrived at the last chunk.
        WaitAllCopied(copied);
        slot = staged++;
        return layout.Staging(segment, rank, slot);
    }

    private void ArriveCopied()
    {
        copied++;
        EventCount.Advance(SharedLayout.Copied(segment, rank));
    }

    private void ArriveReduced()
    {
        reduced++;
        EventCount.Advance(SharedLayout.Reduced(segment, rank));
    }

    private void WaitAllCopied(int value)
    {
        for (int peer = 0; peer < worldSize; peer++)
        {
            if (peer != rank) WaitCopied(peer, value);
        }
    }

    private void WaitCopied(int peer, int value) => WaitFor(SharedLayout.Copied(segment, peer), peer, value);

    private void WaitReduced(int peer, int value) => WaitFor(SharedLayout.Reduced(segment, peer), peer, value);

    private void WaitFor(EventCount* count, int peer, int value)
    {
        int now = EventCount.Read(count);
        for (int looks = patience.SpinTicks > 0 ? Looks : 0; now - value < 0 && looks > 0; looks--) now = EventCount.Read(count);
        if (now - value >= 0) return;
        while (now - value < 0)
        {
            int milliseconds = patience.Idle(peer);
            if (milliseconds > 0) EventCount.Sleep(count, now, milliseconds);
            now = EventCount.Read(count);
        }

        patience.Progressed();
    }

    /// <summary>Copies to where peers read it.</summary>
    private void Publish(byte* destination, byte* source, nint bytes)
    {
        if (bytes <= 0) return;
        copies.Run(destination, source, bytes);
        BytesSent += bytes;
    }

    /// <summary>Copies what a peer has published.</summary>
    private void Fetch(int peer, byte* destination, byte* source, nint bytes)
    {
        Copy(destination, source, bytes);
        EndChunk(peer, bytes);
    }

    /// <summary>Tells a trace that a part of the result is here, which that rank has made.</summary>
    private void EndChunk(int from, long bytes)
    {
        if (chunkBegan != 0 && bytes > 0) chunkBegan = TraceLog.OfThisProcess.AddChunk(members[from], bytes, chunkBegan);
    }

    private static nint Clamp(nint length, nint chunk) => Math.Clamp(length, 0, chunk);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static void Copy(byte* destination, byte* source, nint bytes)
    {
        if (bytes > 0) Buffer.MemoryCopy(source, destination, bytes, bytes);
    }
}
