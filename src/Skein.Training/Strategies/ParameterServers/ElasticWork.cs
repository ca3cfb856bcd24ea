using Skein.Collectives.Primitives;
using Skein.ParameterServer.Control;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Lets workers join and leave an elastic parameter-server job, while each <em>chunk</em> (one worker's part of a global batch) is still
/// applied exactly once. Not thread-safe.
/// <list type="bullet">
/// <item>When a worker is lost, worker 0 <em>adopts</em> its unfinished chunks, and trains them. The job cannot outlive worker 0.</item>
/// <item>The lost worker may already have pushed the gradients of such a chunk. So every push carries its chunk's id, by which the servers
/// recognize a duplicate.</item>
/// <item>Extra workers can join until the first fit (training run) ends.</item>
/// </list>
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
    // A chunk's id is its number in the job, split into a block and an index. Servers remember the applied chunks of the last two blocks.
    private const int ChunksPerBlock = 1 << 16;

    // A view is the coordinator's snapshot of the job, with the living workers. This is the latest one in which no lost worker held a
    // chunk. While the view stays the same, there is nothing to adopt.
    private JobView? viewWithoutOrphans;

    private (int Block, int Chunk)? currentPushId;

    // Every fit numbers its chunks from 0, so this offset keeps the ids unique. A fit's last barrier tells how many steps it had.
    private long chunksOfEarlierFits;
    private long lastBarrierStep;
    private bool hasJoined;

    public bool IsDispensable => member.IsDispensable;

    /// <summary>Called at the start of every fit. Returns this worker's first step, which is 0 unless it joins late.</summary>
    public long Join()
    {
        chunksOfEarlierFits += lastBarrierStep * workers;
        lastBarrierStep = 0;
        viewWithoutOrphans = null;
        if (hasJoined) return 0;
        hasJoined = true;
        coordinator.KeepsJobOpen = true;
        if (member.Id < workers) return 0;

        // An extra worker waits until it is admitted. It then skips the all-reduces that it has missed, and loads the current parameters.
        (long step, long missedSums) = coordinator.AwaitAdmissionAsync().Block();
        member.SkipSums(missedSums);
        pull();
        return step;
    }

    /// <summary>Declares the chunk that the next push is for.</summary>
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

    /// <summary>On worker 0, takes over and returns the lost workers' unfinished chunks before a step. Other workers get none.</summary>
    public long[] Adopt(long step)
    {
        JobView view = coordinator.View;
        if (member.Id != 0 || step == 0 || ReferenceEquals(view, viewWithoutOrphans)) return [];
        (long[] chunks, bool hasMore) = coordinator.AdoptChunksAsync(step).Block();
        viewWithoutOrphans = hasMore ? null : view;
        return chunks;
    }

    /// <summary>Like <see cref="Adopt"/>, but first waits until every worker has reached the step or is lost. Collective.</summary>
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
