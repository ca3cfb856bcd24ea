using Skein.Collectives;
using Skein.Core;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>
/// One rank's part in a fit whose chunks come from a <see cref="ChunkQueue"/>. Every rank passes through every step of the job, and trains
/// those of the step's chunks that it has taken, which may be none. Schedules, validations, checkpoints and callbacks therefore count the
/// job's steps, as in synchronous training. Not thread-safe.
/// </summary>
/// <param name="state">The trainer's state, at the fit's first step.</param>
/// <param name="queue">The strategy's queue, which has begun.</param>
/// <param name="epochLength">The number of samples in an epoch.</param>
/// <param name="batchSize">The global batch size.</param>
/// <param name="isPinned">Whether each worker trains its own part of every step.</param>
internal sealed class SharedWork(TrainerState state, IStepQueue queue, int epochLength, int batchSize, bool isPinned)
{
    // More than a worker reserves at once.
    private const int MaxUnreported = 64;

    private readonly TrainingPosition origin = state.Position;
    private readonly StepPositions positions = new(state.Position, epochLength, batchSize);

    // The chunks that are being read or trained.
    private readonly Queue<long> unfinished = new();

    // The latest chunks that this rank has trained, which the queue may still list as held.
    private readonly Queue<long> unreported = new();

    // A chunk that is taken, but whose epoch has not begun here.
    private long? nextChunk = queue.Worker < queue.Workers ? queue.Worker : null;
    private ChunkGrant? grant;
    private long lastBarrierStep;
    private long trainedChunks;
    private long averagedChunks;

    /// <summary>Whether the next chunk to train belongs to the current step.</summary>
    public bool HasChunkOfStep => unfinished.TryPeek(out long chunk) && chunk / queue.Workers == Step;

    /// <summary>Whether the workers agree on their requests after the current step. Valid once its chunks are trained.</summary>
    public bool IsNegotiationStep => grant?.MeetingStep == Step;

    /// <summary>Whether this rank has joined after the fit's first step.</summary>
    public bool HasJoinedLate { get; private set; }

    /// <summary>Trains samples of an epoch in place of a lost worker. It must be set before the first step.</summary>
    public Action<int, SampleRange>? TrainAdopted { get; set; }

    private long Step => state.Position.TotalSteps - origin.TotalSteps;

    /// <summary>Enters the fit. If the others have gone on without this rank, it moves the position to their step.</summary>
    public void Join()
    {
        lastBarrierStep = queue.Elastic?.Join() ?? 0;
        HasJoinedLate = lastBarrierStep > 0;
        if (HasJoinedLate) state.Position = positions.Find(lastBarrierStep);
    }

    /// <summary>Takes chunks of the next <paramref name="steps"/> steps on demand, and yields this rank's samples of each.</summary>
    public IEnumerable<SampleRange> AcquireChunks(long steps)
    {
        long end = (Step + steps) * queue.Workers;
        while (true)
        {
            long chunk = nextChunk ??= AcquireChunk();
            if (chunk >= end) yield break;
            nextChunk = null;

            SampleRange range = FindSampleRange(chunk);
            if (IsSkipped(chunk) || state.Strategy.TrainedAhead.Covers(state.Position.Epoch, range))
            {
                // A strategy may synchronize in its first step, and bounded staleness counts the steps of each worker.
                bool needsStep = chunk < queue.Workers || isPinned;
                if (!needsStep) continue;
                range = new SampleRange(range.Start, 0, range.GlobalBatchSize);
            }

            unfinished.Enqueue(chunk);
            int place = state.Strategy.Rank % queue.RanksPerWorker;
            (int first, int count) = DistributedSampler.Split(range.Count, queue.RanksPerWorker, place);
            yield return new SampleRange(range.Start + first, count, range.GlobalBatchSize);
        }
    }

    /// <summary>Trains the chunks of earlier steps that lost workers have left to this one.</summary>
    public void ReplaceLostWorkers() => TrainAdoptedChunks(queue.Elastic?.Adopt(Step) ?? []);

    /// <summary>Announces that the oldest chunk from <see cref="AcquireChunks"/> is trained next.</summary>
    public void BeginChunk() => queue.Elastic?.BeginChunk(unfinished.Peek());

    /// <summary>Records that the oldest chunk from <see cref="AcquireChunks"/> is trained.</summary>
    public void FinishChunk()
    {
        if (unreported.Count == MaxUnreported) unreported.Dequeue();
        unreported.Enqueue(unfinished.Dequeue());
        trainedChunks++;
    }

    /// <summary>Waits between two steps until all chunks before the position are trained. Collective.</summary>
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

    /// <summary>Returns this rank's range of so many samples to evaluate, in proportion to the chunks it has trained. Collective.</summary>
    /// <returns>Null if nothing is known about the ranks' speeds.</returns>
    public (int First, int Count)? PartitionBySpeed(int samples)
    {
        if (isPinned) return null;
        // A loss during the gather renumbers the ranks.
        int place = state.Strategy.Rank;
        long[] chunks = [.. state.Strategy.Gather([trainedChunks]).Select(static rank => (long)rank[0])];
        long total = chunks.Sum();
        if (total == 0) return null;
        long before = chunks.Take(place).Sum();
        int first = (int)(samples * before / total);
        int end = (int)(samples * (before + trainedChunks) / total);
        return (first, end - first);
    }

    /// <summary>
    /// After a failure, moves the position back to the job's first unfinished step, and records the samples that are trained beyond it.
    /// </summary>
    public void Rewind(Exception cause)
    {
        // A slow rank's own grant may be many steps old.
        if (cause is SkeinException && state.Checkpoints.Current is not null) grant = queue.Salvage() ?? grant;
        if (grant is null) return;
        // A chunk that is still held after a meeting belongs to a worker that the job has continued without.
        long[] held = [.. grant.Held.Except(unreported).Where(chunk => chunk / queue.Workers >= lastBarrierStep)];
        ChunkGrant known = grant with { Held = held };
        long firstUnfinished = known.Held.Concat(known.Next).Min();
        long step = Math.Clamp(firstUnfinished / queue.Workers, lastBarrierStep, Step);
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
            // A worker that came to a meeting had trained its earlier chunks, even if it has not reported them.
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
