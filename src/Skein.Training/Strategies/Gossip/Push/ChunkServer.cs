using Skein.Core.Work;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// The work queue of push gossip, which runs on rank 0 for one training run. It hands out chunks, which are parts of global batches: chunk
/// <c>step * workers + part</c> is that part of that step. A <see cref="ChunkGrant"/> is a worker's next chunk, with the job's progress.
/// Thread-safe.
/// </summary>
/// <remarks>
/// The <see cref="ChunkQueue"/> does the work, and this class translates the numbers of a restarted rank, which counts from 0 again. If one
/// of 4 ranks rejoins at step 10, its step 0 is the queue's step 10, and its chunk 0 is the queue's chunk 40.
/// </remarks>
/// <param name="ranks">The rank of each worker.</param>
/// <param name="isPinned">Whether each worker trains its own part of every step.</param>
internal sealed class ChunkServer(int[] ranks, bool isPinned)
{
    private readonly Lock gate = new();
    private readonly ChunkQueue queue = new(ranks.Length, isPinned);

    // The step at which each worker rejoined; 0 if it was never restarted.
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
        // The minimum keeps the sum from overflowing.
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
