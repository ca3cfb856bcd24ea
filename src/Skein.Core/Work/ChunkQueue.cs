namespace Skein.Core.Work;

/// <summary>
/// Hands out the work of one fit to workers that do not wait for each other. Each step's global batch has as many chunks as there are
/// workers, so chunk <c>step * workers + part</c> is that part of that step. Steps count from 0 at the start of the fit. Worker w holds
/// chunk w from the start. The queue is endless: a worker stops at its first chunk beyond the fit. Not thread-safe.
/// </summary>
/// <remarks>
/// A worker ends a step only when it holds a chunk of a later one. So nobody has ended the step of the highest chunk, and everyone asks
/// again before ending it. That is the step after which the workers meet when one of them wants to save or stop.
/// </remarks>
internal sealed class ChunkQueue
{
    private readonly Dictionary<int, Queue<long>> held;
    private readonly int chunksPerStep;
    private readonly long[] next;
    private long highestStep;
    private long barrierStep = -1;

    /// <param name="workers">The number of workers at the start. Further ones may take chunks that are not pinned.</param>
    /// <param name="isPinned">Whether worker w gets part w of every step, instead of the next free chunk.</param>
    public ChunkQueue(int workers, bool isPinned)
    {
        chunksPerStep = workers;
        held = Enumerable.Range(0, workers).ToDictionary(static worker => worker, static worker => new Queue<long>([worker]));
        next = [.. Enumerable.Range(workers, isPinned ? workers : 1).Select(static chunk => (long)chunk)];
    }

    /// <summary>Records a worker's progress, and gives it another chunk.</summary>
    public ChunkGrant Take(int worker, ChunkRequest request)
    {
        if (!held.TryGetValue(worker, out Queue<long>? local)) held[worker] = local = new();
        while (local.Count > 0 && local.Peek() < request.FirstUnfinished) local.Dequeue();
        if (request.WantsBarrier && barrierStep < request.Step) barrierStep = highestStep;

        int lane = worker % next.Length;
        long chunk = next[lane];
        next[lane] += next.Length;
        local.Enqueue(chunk);
        highestStep = Math.Max(highestStep, chunk / chunksPerStep);
        return Describe(chunk);
    }

    /// <summary>Returns the job's progress, as a grant of this chunk. A lost worker's chunks stay held, for a resume to train.</summary>
    public ChunkGrant Describe(long chunk) => new(chunk, barrierStep, [.. next], [.. held.Values.SelectMany(static chunks => chunks)]);

    /// <summary>Removes the chunks before a step that workers other than the living ones hold, for the caller to train.</summary>
    /// <returns>Those chunks, and whether such workers also hold later ones.</returns>
    public (long[] Chunks, bool HasMore) Adopt(IEnumerable<int> living, long step)
    {
        List<long> adopted = [];
        bool hasMore = false;
        foreach (int lost in held.Keys.Except(living))
        {
            Queue<long> chunks = held[lost];
            while (chunks.Count > 0 && chunks.Peek() / chunksPerStep < step) adopted.Add(chunks.Dequeue());
            hasMore |= chunks.Count > 0;
        }

        return ([.. adopted], hasMore);
    }
}

/// <summary>A worker's request for its next chunk.</summary>
/// <param name="Step">The step that the worker has not ended yet.</param>
/// <param name="FirstUnfinished">The worker has trained all of its chunks below this one.</param>
/// <param name="WantsBarrier">Whether the worker has a request for all workers, such as to save or stop.</param>
internal readonly record struct ChunkRequest(long Step, long FirstUnfinished, bool WantsBarrier);

/// <summary>A worker's next chunk, and the job's progress at that moment.</summary>
/// <param name="Chunk">The chunk.</param>
/// <param name="BarrierStep">The latest step after which the workers agree on their requests; -1 for none.</param>
/// <param name="Next">The first chunk that has not been handed out; for pinned chunks, that of each worker.</param>
/// <param name="Held">The chunks that have been handed out, and are not known to be trained.</param>
internal sealed record ChunkGrant(long Chunk, long BarrierStep, long[] Next, long[] Held)
{
    public bool IsTrained(long chunk) => chunk < Next[chunk % Next.Length] && !Held.Contains(chunk);
}
