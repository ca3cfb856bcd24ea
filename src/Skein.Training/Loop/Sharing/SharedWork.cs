using Skein.Core.Work;
using Skein.Training.Data;
using Skein.Training.Loop.Sources;
using Skein.Training.Strategies;

namespace Skein.Training.Loop.Sharing;

/// <summary>
/// Tracks one rank's work in an asynchronous fit, where faster workers train more samples. Each global batch is split into as many
/// <em>chunks</em> as there are workers, so chunk c belongs to step c / workers. The workers acquire chunks in order from a
/// <see cref="ChunkQueue"/>, and <em>adopt</em> the unfinished chunks of lost workers. Not thread-safe.
/// </summary>
/// <param name="state">The trainer's state, at the fit's first step.</param>
/// <param name="queue">The strategy's queue, on which <c>Begin</c> has been called.</param>
/// <param name="epochLength">The number of samples in an epoch.</param>
/// <param name="batchSize">The global batch size.</param>
/// <param name="isPinned">Whether each worker trains exactly one fixed chunk of every step.</param>
/// <remarks>
/// For example, with 3 workers, chunks 3 to 5 are step 1's batch. A fast worker may train two of them, and a slow worker none. A
/// <em>worker</em> is one rank, or several consecutive ranks that split each chunk. The queue answers each request with a <em>grant</em>:
/// the next chunk, and the chunks that are <em>held</em>, that is, handed out but not yet reported as trained.
/// <para><see cref="AcquireChunks"/> feeds the data reader, which may run ahead of the training. <see cref="BeginChunk"/> and
/// <see cref="FinishChunk"/> enclose the training of each chunk. After a failure, <see cref="Rewind"/> finds the step to resume
/// from.</para>
/// <para>
/// Every rank passes through every global step, and trains the chunks of that step that it has acquired, which may be none. Schedules,
/// validations, checkpoints and callbacks therefore count global steps, as in synchronous training.
/// </para>
/// </remarks>
internal sealed class SharedWork(TrainerState state, IStepQueue queue, int epochLength, int batchSize, bool isPinned)
{
    // The capacity of recentlyTrained. Larger than the number of chunks that a worker reserves at once.
    private const int MaxRecentlyTrained = 64;

    // The position at the start of the fit, from which steps and chunks are counted.
    private readonly TrainingPosition origin = state.Position;
    private readonly StepPositions positions = new(state.Position, epochLength, batchSize);

    // The chunks that are being read or trained.
    private readonly Queue<long> unfinished = new();

    // The latest chunks that this rank has trained, which the queue may still list as held.
    private readonly Queue<long> recentlyTrained = new();

    // A chunk that is acquired but not yet read, as before its epoch has begun on this rank. Worker w starts with chunk w.
    private long? nextChunk = queue.Worker < queue.Workers ? queue.Worker : null;

    // The queue's latest reply, which also lists the chunks that all workers hold.
    private ChunkGrant? grant;
    private long lastBarrierStep;
    private long trainedChunks;
    // The value of trainedChunks at the last AverageLoss.
    private long averagedChunks;

    /// <summary>Whether the next chunk to train belongs to the current step.</summary>
    public bool HasChunkOfStep => unfinished.TryPeek(out long chunk) && chunk / queue.Workers == Step;

    /// <summary>
    /// Whether the workers all-reduce their requests to stop or save after the current step. Valid once the step's chunks are trained.
    /// </summary>
    public bool IsNegotiationStep => grant?.BarrierStep == Step;

    /// <summary>Whether this rank has joined after the fit's first step.</summary>
    public bool HasJoinedLate { get; private set; }

    /// <summary>Trains an adopted chunk, given its epoch and samples. It must be set before the first step.</summary>
    public Action<int, SampleRange>? TrainAdopted { get; set; }

    private long Step => state.Position.TotalSteps - origin.TotalSteps;

    /// <summary>Joins the fit. If the other workers are already further on, this moves the position to their step.</summary>
    public void Join()
    {
        lastBarrierStep = queue.Elastic?.Join() ?? 0;
        HasJoinedLate = lastBarrierStep > 0;
        if (HasJoinedLate) state.Position = positions.Find(lastBarrierStep);
    }

    /// <summary>Lazily acquires chunks of the next <paramref name="steps"/> steps, and yields this rank's samples of each chunk.</summary>
    public IEnumerable<SampleRange> AcquireChunks(long steps)
    {
        long end = (Step + steps) * queue.Workers;
        while (true)
        {
            long chunk = nextChunk ??= AcquireChunk();
            if (chunk >= end) yield break;
            nextChunk = null;

            SampleRange range = FindSampleRange(chunk);
            // The user may skip steps, and a resumed run skips the samples that were trained beyond its checkpoint's step (see Rewind).
            if (IsSkipped(chunk) || state.Strategy.TrainedAhead.Covers(state.Position.Epoch, range))
            {
                // The chunk is not trained. It still needs an empty step if it is the worker's first, in which a strategy may synchronize,
                // or if it is pinned, because bounded staleness counts each worker's steps.
                bool needsStep = chunk < queue.Workers || isPinned;
                if (!needsStep) continue;
                range = new SampleRange(range.Start, 0, range.GlobalBatchSize);
            }

            unfinished.Enqueue(chunk);
            int rankInWorker = state.Strategy.Rank % queue.RanksPerWorker;
            (int first, int count) = DistributedSampler.Split(range.Count, queue.RanksPerWorker, rankInWorker);
            yield return new SampleRange(range.Start + first, count, range.GlobalBatchSize);
        }
    }

    /// <summary>Adopts and trains the chunks of earlier steps that lost workers have left unfinished.</summary>
    public void ReplaceLostWorkers() => TrainAdoptedChunks(queue.Elastic?.Adopt(Step) ?? []);

    /// <summary>Announces that the oldest chunk from <see cref="AcquireChunks"/> is trained next.</summary>
    public void BeginChunk() => queue.Elastic?.BeginChunk(unfinished.Peek());

    /// <summary>Records that the oldest chunk from <see cref="AcquireChunks"/> is trained.</summary>
    public void FinishChunk()
    {
        if (recentlyTrained.Count == MaxRecentlyTrained) recentlyTrained.Dequeue();
        recentlyTrained.Enqueue(unfinished.Dequeue());
        trainedChunks++;
    }

    /// <summary>Waits between two steps until the workers have trained all chunks before the position. Collective.</summary>
    public void Barrier()
    {
        long[] adopted = queue.Elastic?.AdoptAll(Step) ?? [];
        TrainAdoptedChunks(adopted);
        queue.WaitForAllWorkers();
        lastBarrierStep = Step;
    }

    /// <summary>Returns the mean of the ranks' losses, weighted by their chunks since the last call. Collective.</summary>
    public double AverageLoss(double local)
    {
        long chunks = trainedChunks - averagedChunks;
        averagedChunks = trainedChunks;
        Barrier();
        // A rank that has had no samples has no loss.
        Span<double> sums = double.IsNaN(local) ? [0, 0] : [local * chunks, chunks];
        state.Strategy.Sum(sums);
        return sums[0] / sums[1];
    }

    /// <summary>
    /// Returns this rank's range of the samples of an evaluation, in proportion to the number of chunks that it has trained. Collective.
    /// </summary>
    /// <returns>Null if nothing is known about the ranks' speeds.</returns>
    public (int First, int Count)? PartitionBySpeed(int samples)
    {
        if (isPinned) return null;
        // Read before the all-gather, because the ranks are renumbered if a rank is lost during it.
        int thisRank = state.Strategy.Rank;
        long[] chunks = [.. state.Strategy.Gather([trainedChunks]).Select(static rank => (long)rank[0])];
        long total = chunks.Sum();
        if (total == 0) return null;
        long before = chunks.Take(thisRank).Sum();
        int first = (int)(samples * before / total);
        int end = (int)(samples * (before + trainedChunks) / total);
        return (first, end - first);
    }

    /// <summary>
    /// After a failure, moves the position back to the job's first unfinished step, and records the samples that are trained beyond it.
    /// </summary>
    public void Rewind(Exception cause)
    {
        // A slow rank's latest grant may be many steps old, so fetch the queue's current state.
        if (cause is SkeinException && state.Checkpoints.Current is not null) grant = queue.Salvage() ?? grant;
        if (grant is null) return;
        // Find the oldest chunk that is held or not yet handed out. Two kinds of held chunks do not count: those that this rank has trained
        // since, and those from before the last barrier, whose worker the job has continued without.
        long[] held = [.. grant.Held.Except(recentlyTrained).Where(chunk => chunk / queue.Workers >= lastBarrierStep)];
        ChunkGrant known = grant with { Held = held };
        long firstUnfinished = known.Held.Concat(known.Next).Min();
        long step = Math.Clamp(firstUnfinished / queue.Workers, lastBarrierStep, Step);
        // Record the chunks after that step that are trained already, so that a resume skips them.
        long reached = Step;
        long end = known.Next.Max();
        for (long chunk = step * queue.Workers; chunk < end; chunk++)
        {
            if (!known.IsTrained(chunk)) continue;
            SampleRange range = FindSampleRange(chunk);
            state.Strategy.TrainedAhead.Add(positions.Find(chunk / queue.Workers).Epoch, range.Start, range.Start + range.Count);
            reached = Math.Max(reached, (chunk + 1) / queue.Workers);
        }

        state.Fit!.RewoundFrom = origin.TotalSteps + reached;
        state.Position = positions.Find(step);
    }

    private void TrainAdoptedChunks(long[] adopted)
    {
        foreach (long chunk in adopted)
        {
            long step = chunk / queue.Workers;
            int epoch = positions.Find(step).Epoch;
            SampleRange range = FindSampleRange(chunk);
            // A worker that reached a barrier had trained its earlier chunks, even if it has not reported them.
            if (step < lastBarrierStep || IsSkipped(chunk) || state.Strategy.TrainedAhead.Covers(epoch, range)) continue;
            queue.Elastic!.BeginChunk(chunk);
            TrainAdopted!(epoch, range);
        }
    }

    private bool IsSkipped(long chunk) => state.SkippedSteps.Contains(origin.TotalSteps + (chunk / queue.Workers) + 1);

    private long AcquireChunk()
    {
        long firstUnfinished = unfinished.Count > 0 ? unfinished.Peek() : long.MaxValue;
        bool wantsNegotiation = state.Fit!.ReadLocalRequests() != ControlRequests.None;
        grant = queue.Take(new ChunkRequest(Step, firstUnfinished, wantsNegotiation));
        return grant.Chunk;
    }

    private SampleRange FindSampleRange(long chunk)
    {
        (long step, long part) = Math.DivRem(chunk, queue.Workers);
        int start = (int)positions.Find(step).Samples;
        int size = Math.Min(batchSize, epochLength - start);
        int ranks = queue.Workers * queue.RanksPerWorker;
        int first = DistributedSampler.Split(size, ranks, (int)part * queue.RanksPerWorker).Start;
        int end = DistributedSampler.Split(size, ranks, ((int)part + 1) * queue.RanksPerWorker).Start;
        return new SampleRange(start + first, end - first, size);
    }
}
