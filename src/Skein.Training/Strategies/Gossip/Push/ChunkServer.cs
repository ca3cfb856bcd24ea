using Skein.Core;

namespace Skein.Training;

/// <summary>
/// The work queue of push gossip, which runs on rank 0 for one training run. It hands out chunks, which are parts of global batches. A
/// restarted rank counts steps and chunks from the step at which it rejoined, so this class translates its numbers. Thread-safe.
/// </summary>
/// <param name="ranks">The rank of each worker.</param>
/// <param name="isPinned">Whether each worker trains its own part of every step.</param>
internal sealed class ChunkServer(int[] ranks, bool isPinned)
{
    private readonly Lock gate = new();
    private readonly ChunkQueue queue = new(ranks.Length, isPinned);
    private readonly long[] firstSteps = new long[ranks.Length];

    /// <inheritdoc cref="ChunkQueue.Take"/>
    public ChunkGrant GrantChunk(int rank, ChunkRequest request)
    {
        int worker = Array.IndexOf(ranks, rank);
        lock (gate) return firstSteps[worker] == 0 ? queue.Take(worker, request) : GrantChunkAfterRejoining(worker, request);
    }

    /// <summary>Returns the job's progress as a rank counts it, without granting a chunk.</summary>
    public ChunkGrant DescribeProgress(int rank)
    {
        lock (gate) return RelativeTo(firstSteps[Array.IndexOf(ranks, rank)], queue.Describe(chunk: 0)) with { Chunk = 0 };
    }

    /// <summary>Records the step of the training run at which a restarted rank rejoins.</summary>
    public void Rejoin(int rank, long step)
    {
        lock (gate) firstSteps[Array.IndexOf(ranks, rank)] = step;
    }

    private ChunkGrant GrantChunkAfterRejoining(int worker, ChunkRequest request)
    {
        long firstStep = firstSteps[worker];
        long firstChunk = firstStep * ranks.Length;
        long firstUnfinished = Math.Min(request.FirstUnfinished, long.MaxValue - firstChunk) + firstChunk;
        request = request with { Step = request.Step + firstStep, FirstUnfinished = firstUnfinished };
        ChunkGrant grant = queue.Take(worker, request);
        // With pinned chunks, this skips the worker's chunks from while it was away, and that of its first step, which it already holds.
        while (isPinned && grant.Chunk < firstChunk + ranks.Length) grant = queue.Take(worker, request);
        return RelativeTo(firstStep, grant);
    }

    /// <summary>Translates a grant into the numbering of a rank that began at <c>firstStep</c>.</summary>
    private ChunkGrant RelativeTo(long firstStep, ChunkGrant grant)
    {
        long firstChunk = firstStep * ranks.Length;
        return new(grant.Chunk - firstChunk, grant.BarrierStep - firstStep, Shift(grant.Next), Shift(grant.Held));

        long[] Shift(long[] chunks) => [.. chunks.Select(chunk => chunk - firstChunk)];
    }
}
