using Skein.Collectives;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>
/// Lets workers join and leave an elastic parameter-server job, while each chunk of samples is still trained exactly once. A chunk is one
/// worker's part of a global batch. Worker 0 adopts the chunks of lost workers, because the job cannot outlive it. Extra workers can join
/// until the first training run ends. Not thread-safe.
/// </summary>
/// <remarks>
/// A worker that joins follows worker 0's <c>--max-steps</c>, and its <c>ReduceLROnPlateau</c> lacks the earlier validations.
/// </remarks>
/// <param name="coordinator">The worker's connection to the coordinator.</param>
/// <param name="member">The worker's collectives.</param>
/// <param name="workers">The job's initial number of workers, which is also the number of chunks in a step.</param>
/// <param name="pull">Loads the servers' current parameters into the model.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class ElasticWork(CoordinatorClient coordinator, JobMember member, int workers, Action pull, Action<TimeSpan> addWait)
    : IElasticWork
{
    // Chunks are numbered in blocks. To detect duplicates, servers remember the applied chunks of the last two blocks.
    private const int ChunksPerBlock = 1 << 16;

    // The latest view of the job in which no lost worker held a chunk. While the view stays the same, there is nothing to adopt.
    private JobView? viewWithoutOrphans;
    private (int Block, int Chunk)? currentPushId;
    private long chunksOfEarlierFits;
    private long lastBarrierStep;
    private bool hasJoined;

    public bool IsDispensable => member.IsDispensable;

    public long Join()
    {
        chunksOfEarlierFits += lastBarrierStep * workers;
        lastBarrierStep = 0;
        viewWithoutOrphans = null;
        if (hasJoined) return 0;
        hasJoined = true;
        coordinator.KeepsJobOpen = true;
        if (member.Id < workers) return 0;

        // An extra worker waits until it is admitted, and then catches up with the others.
        (long step, long missedSums) = coordinator.AwaitAdmissionAsync().Block();
        member.SkipSums(missedSums);
        pull();
        return step;
    }

    public void BeginChunk(long chunk)
    {
        (long block, long indexInBlock) = Math.DivRem(chunksOfEarlierFits + chunk, ChunksPerBlock);
        currentPushId = ((int)block, (int)indexInBlock);
    }

    /// <summary>Returns the id by which servers recognize a duplicate of the next push; null if that push is not for a chunk.</summary>
    public (int Block, int Chunk)? ConsumePushId()
    {
        (int, int)? id = currentPushId;
        currentPushId = null;
        return id;
    }

    public long[] Adopt(long step)
    {
        JobView view = coordinator.View;
        if (member.Id != 0 || step == 0 || ReferenceEquals(view, viewWithoutOrphans)) return [];
        (long[] chunks, bool hasMore) = coordinator.AdoptChunksAsync(step).Block();
        viewWithoutOrphans = hasMore ? null : view;
        return chunks;
    }

    public long[] AdoptAll(long step)
    {
        // This all-reduce serves as a barrier.
        using (new CommunicationTimer(addWait)) member.AllReduce([1]);
        lastBarrierStep = step;
        // The barrier's reply may arrive before the view that lacks a lost worker, so Adopt must ask the coordinator in any case.
        viewWithoutOrphans = null;
        long[] chunks = Adopt(step);
        if (chunks.Length > 0) pull();
        return chunks;
    }
}
