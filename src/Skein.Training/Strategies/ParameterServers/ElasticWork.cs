using System.Diagnostics;
using Skein.Collectives;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>
/// A worker's part in the fits of an elastic job. Worker 0 trains the chunks of lost workers, because the job cannot outlive it. Extra
/// workers can join until the first fit ends. Not thread-safe.
/// </summary>
/// <remarks>
/// A worker that joins follows worker 0's <c>--max-steps</c>, and its <c>ReduceLROnPlateau</c> lacks the earlier validations.
/// </remarks>
/// <param name="coordinator">The worker's connection.</param>
/// <param name="member">The worker.</param>
/// <param name="workers">The number of workers that the job began with, and of chunks in a step.</param>
/// <param name="pull">Loads the servers' current parameters into the model.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class ElasticWork(CoordinatorClient coordinator, JobMember member, int workers, Action pull, Action<TimeSpan> addWait)
    : IElasticWork
{
    // Servers remember the applied chunks of the last two blocks.
    private const int ChunksPerBlock = 1 << 16;

    // The job's state when no lost worker held a chunk.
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

    /// <summary>Returns the name by which servers recognize the next push if it is repeated; null if it is not of a chunk.</summary>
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
        long start = Stopwatch.GetTimestamp();
        member.AllReduce([1]);
        addWait(Stopwatch.GetElapsedTime(start));
        lastBarrierStep = step;
        // The sum's reply may overtake the view without the lost worker.
        viewWithoutOrphans = null;
        long[] chunks = Adopt(step);
        if (chunks.Length > 0) pull();
        return chunks;
    }
}
