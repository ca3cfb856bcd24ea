using Skein.Core;

namespace Skein.Training;

/// <summary>
/// Rank 0's <see cref="ChunkQueue"/> for one fit. A rank that rejoins counts steps and chunks from its own start. Thread-safe.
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

    /// <summary>Records that a restarted rank begins with this step of the fit.</summary>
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
        // Its own chunks have piled up while it was away.
        while (isPinned && grant.Chunk < firstChunk + ranks.Length) grant = queue.Take(worker, request);
        return RelativeTo(firstStep, grant);
    }

    private ChunkGrant RelativeTo(long firstStep, ChunkGrant grant)
    {
        long firstChunk = firstStep * ranks.Length;
        return new(grant.Chunk - firstChunk, grant.MeetingStep - firstStep, Shift(grant.Next), Shift(grant.Held));

        long[] Shift(long[] chunks) => [.. chunks.Select(chunk => chunk - firstChunk)];
    }
}
