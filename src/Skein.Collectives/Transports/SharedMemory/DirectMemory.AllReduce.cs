using Skein.Collectives.Reduction;

namespace Skein.Collectives.Transports.SharedMemory;

/// <content>The three paths of an all-reduce.</content>
internal sealed unsafe partial class DirectMemory
{
    /// <summary>Shared buffers are reduced in blocks of this size, which the copies to the peers find in the cache.</summary>
    private const int BlockBytes = 256 * 1024;

    /// <summary>The same for slices whose results go to the staging area.</summary>
    private const int StagedBlockBytes = 64 * 1024;

    public void AllReduce(in CallSignature signature, CollectiveCall call)
    {
        nint bytes = (nint)call.Count * call.ElementSize;
        if (bytes <= layout.PayloadBytes)
        {
            path = "one-shot";
            AllReduceOneShot(signature, call, (int)bytes);
        }
        else if (regions.Find(call.Output, bytes) is { Region: >= 0 } place)
        {
            path = "in-place";
            AllReduceShared(signature, call, place);
        }
        else
        {
            path = "staged";
            AllReduceStaged(signature, call);
        }
    }

    /// <summary>Every rank reduces everything itself: one wait instead of two.</summary>
    private void AllReduceOneShot(in CallSignature signature, CollectiveCall call, int bytes)
    {
        DirectCall* mine = NextCall();
        Publish(SharedLayout.Payload(mine, bytes), call.Output, bytes);
        Arrive(signature, mine);
        Agree();
        for (int peer = 0; peer < worldSize; peer++)
        {
            sources[peer] = (nint)(peer == rank ? call.Output : SharedLayout.Payload(layout.Call(segment, peer, turn), bytes));
        }

        ReductionKernels.Reduce(
            call.Type, call.Operation, call.Output, sources, (nint)call.Count, call.Divisor(worldSize));
        EndChunk(rank, bytes);
    }

    /// <summary>
    /// Chunk by chunk: copy the peers' slices in, reduce the own slice from all, copy the others' results out. The
    /// copy of the next chunk comes before the wait for this one, so that ranks seldom wait.
    /// </summary>
    private void AllReduceStaged(in CallSignature signature, CollectiveCall call)
    {
        int size = call.ElementSize;
        long perChunk = layout.StagingBytes / size;
        long chunks = (call.Count + perChunk - 1) / perChunk;
        int copiedBase = copied, reducedBase = reduced;
        long slotBase = staged;
        staged += chunks;
        Announce(signature, -1, 0);
        CopyIn(0);
        Agree();
        for (long chunk = 0; chunk < chunks; chunk++)
        {
            // The area of the next chunk was last read two chunks ago; a peer is done with it once it copied this one in.
            WaitAllCopied(copiedBase + (int)chunk + 1);
            if (chunk + 1 < chunks) CopyIn(chunk + 1);
            ReduceSlice(chunk);
            for (int step = 1; step < worldSize; step++)
            {
                int peer = (rank + step) % worldSize;
                WaitReduced(peer, reducedBase + (int)chunk + 1);
                (long start, long length) = Slice(chunk, peer);
                Fetch(
                    peer, call.Output + (start * size),
                    layout.Staging(segment, peer, slotBase + chunk) + ((start - (chunk * perChunk)) * size),
                    (nint)(length * size));
            }
        }

        // No barrier at the end: the next call fills only areas that all have read, as within this one.
        return;

        (long Start, long Length) Slice(long chunk, int owner)
        {
            long count = Math.Min(perChunk, call.Count - (chunk * perChunk));
            return ((chunk * perChunk) + EvenParts.Start(count, worldSize, owner), EvenParts.Length(count, worldSize, owner));
        }

        void CopyIn(long chunk)
        {
            byte* area = layout.Staging(segment, rank, slotBase + chunk);
            long first = chunk * perChunk;
            (long start, long length) = Slice(chunk, rank);
            long end = Math.Min(first + perChunk, call.Count);
            Publish(area, call.Output + (first * size), (nint)((start - first) * size));
            Publish(
                area + ((start + length - first) * size), call.Output + ((start + length) * size), (nint)((end - start - length) * size));
            ArriveCopied();
        }

        void ReduceSlice(long chunk)
        {
            (long start, long length) = Slice(chunk, rank);
            long block = StagedBlockBytes / size;
            for (long done = 0; done < length; done += block)
            {
                long count = Math.Min(block, length - done);
                byte* result = call.Output + ((start + done) * size);
                nint offset = (nint)((start + done - (chunk * perChunk)) * size);
                for (int peer = 0; peer < worldSize; peer++)
                {
                    sources[peer] = (nint)(peer == rank ? result : layout.Staging(segment, peer, slotBase + chunk) + offset);
                }

                ReductionKernels.Reduce(call.Type, call.Operation, result, sources, (nint)count, call.Divisor(worldSize));
                Publish(layout.Staging(segment, rank, slotBase + chunk) + offset, result, (nint)(count * size));
            }

            ArriveReduced();
            EndChunk(rank, length * size);
        }
    }

    /// <summary>Reduces the own slice of all ranks' buffers in place, and writes the result to all of them.</summary>
    private void AllReduceShared(in CallSignature signature, CollectiveCall call, (int Region, long Offset) place)
    {
        Announce(signature, place.Region, place.Offset);
        Agree();
        for (int peer = 0; peer < worldSize; peer++)
        {
            DirectCall* theirs = layout.Call(segment, peer, turn);
            if (theirs->Region != place.Region || theirs->Offset != place.Offset)
            {
                throw new CollectiveMismatchException(
                    $"ranks {members[rank]} and {members[peer]} passed different parts of their shared buffers to "
                    + $"{patience.InGroup(signature.ToString())}; "
                    + "all ranks have to pass the same slice of the same AllocateShared buffer, or all ordinary memory");
            }
        }

        regions.Resolve(place.Region, place.Offset, buffers);
        int size = call.ElementSize;
        long first = EvenParts.Start(call.Count, worldSize, rank);
        long count = EvenParts.Length(call.Count, worldSize, rank);
        long block = BlockBytes / size;
        for (long done = 0; done < count; done += block)
        {
            long length = Math.Min(block, count - done);
            nint offset = (nint)((first + done) * size);
            for (int peer = 0; peer < worldSize; peer++) sources[peer] = buffers[peer] + offset;
            byte* result = call.Output + offset;
            ReductionKernels.Reduce(
                call.Type, call.Operation, result, sources, (nint)length, call.Divisor(worldSize));
            for (int peer = 0; peer < worldSize; peer++)
            {
                if (peer != rank) Publish((byte*)sources[peer], result, (nint)(length * size));
            }
        }

        ArriveReduced();
        for (int step = 0; step < worldSize; step++)
        {
            int peer = (rank + step) % worldSize;
            WaitReduced(peer, reduced);
            EndChunk(peer, EvenParts.Length(call.Count, worldSize, peer) * size);
        }
    }
}
