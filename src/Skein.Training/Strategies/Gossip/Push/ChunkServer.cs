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
    public ChunkGrant Take(int rank, ChunkRequest request)
    {
        int worker = Array.IndexOf(ranks, rank);
        lock (gate) return firstSteps[worker] == 0 ? queue.Take(worker, request) : TakeAfterRejoining(worker, request);
    }

    /// <summary>Gives up the chunks of a lost rank.</summary>
    public void Drop(int rank)
    {
        int worker = Array.IndexOf(ranks, rank);
        if (worker < 0) return;
        lock (gate) queue.Drop(worker);
    }

    /// <summary>Records that a restarted rank begins with this step of the fit.</summary>
    public void Rejoin(int rank, long step)
    {
        lock (gate) firstSteps[Array.IndexOf(ranks, rank)] = step;
    }

    private ChunkGrant TakeAfterRejoining(int worker, ChunkRequest request)
    {
        long firstStep = firstSteps[worker];
        long firstChunk = firstStep * ranks.Length;
        long firstUnfinished = Math.Min(request.FirstUnfinished, long.MaxValue - firstChunk) + firstChunk;
        request = request with { Step = request.Step + firstStep, FirstUnfinished = firstUnfinished };
        ChunkGrant grant = queue.Take(worker, request);
        // Its own chunks have piled up while it was away.
        while (isPinned && grant.Chunk < firstChunk + ranks.Length) grant = queue.Take(worker, request);
        return new(grant.Chunk - firstChunk, grant.MeetingStep - firstStep, Shift(grant.Next), Shift(grant.Held));

        long[] Shift(long[] chunks) => [.. chunks.Select(chunk => chunk - firstChunk)];
    }
}
