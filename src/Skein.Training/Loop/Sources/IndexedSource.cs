using Skein.Core.Migrations;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Loop.Balancing;
using Skein.Training.Loop.Sharing;
using Skein.Training.Migrations;
using Skein.Training.Strategies;

namespace Skein.Training.Loop.Sources;

/// <summary>
/// Supplies the steps of a fit over a map-style dataset, like a <c>DataLoader</c> with a <c>DistributedSampler</c>. The sampler defines the
/// global batches, and the strategy chooses this rank's samples in one of three ways:
/// <list type="number">
/// <item>Synchronous: a slice of each global batch. A <see cref="BatchBalancer"/> may make the slices unequal.</item>
/// <item>Work sharing: asynchronous workers acquire chunks of the global batches from a queue; see <see cref="SharedWork"/>.</item>
/// <item>Dynamic assignment: ranks get samples on demand, and each rank counts its steps separately.</item>
/// </list>
/// </summary>
/// <remarks>
/// A dataset is <em>sharded</em> if each rank holds only some of its rows; it then has a <c>RowPartition</c>. That differs from a
/// <see cref="BatchPartition"/>, the ranks' local batch sizes, and from <c>Trainer.Partition</c>, which fixes each rank's samples.
/// <see cref="Start"/> plans the fit, and <see cref="ReadEpoch"/> yields its steps.
/// </remarks>
internal sealed class IndexedSource<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data) : BatchSource<TBatch>(trainer.Core)
{
    private readonly Strategy strategy = trainer.Strategy;
    private readonly BatchBalancer balancer = trainer.Core.Balancer;

    // Detects a dataset that draws from LibTorch's random generator, for which prefetching threads would race.
    private readonly GeneratorWatch? rngWatch = trainer.GivenStepsAhead is null && !data.IsInMemory ? new() : null;

    // Moves the rows of a sharded dataset between the ranks, as when the balancer changes the local batch sizes.
    private readonly SamplePlacement<TBatch> placement = new(trainer, data);

    // The number of samples on all ranks together.
    private int sampleCount;
    private DistributedSampler sampler = null!;

    // The samples that this rank always trains, with per-rank datasets or Trainer.Partition; otherwise null.
    private FixedPartition? fixedPartition;

    // Trains the chunks that this worker has acquired; null without work sharing.
    private ChunkedSteps<TBatch>? chunked;

    // start.Fit is where the job started this fit. start.Rank is where this rank starts, which is later after a resume or a late join.
    private FitStart start;

    // The position after all of the fit's epochs, and the number of steps after which the fit ends even before that.
    private TrainingPosition plannedEnd;
    private long stepLimit;

    // With dynamic assignment, the number of global batches that all ranks together have reached.
    private long jobSteps;

    // Whether ReadEpoch has yielded the epoch's last step.
    private bool isExhausted;

    // Whether asynchronous workers differ in their data or settings, so that each trains its own steps instead of sharing the work.
    private bool setupsDiffer;

    // With dynamic assignment, a rank's number of steps in an epoch is not known in advance.
    public override bool IsEpochComplete => isExhausted || (!IsDynamic && State.Position.Step == sampler.BatchesPerEpoch);

    // A resumed run may be past the end of this fit. The next fit then starts where this fit would have ended.
    public override TrainingPosition NextFitStart => start.Rank.TotalSteps > plannedEnd.TotalSteps ? plannedEnd : State.Position;

    public override bool MixesSamples => trainer.Shuffle && placement.CanMix && fixedPartition is null;

    public override bool HasComparableGradients => placement.HasAlikeSamples && trainer.Partition is null && !IsDynamic && !IsElastic;

    public override bool EndsTogether => !IsDynamic && !setupsDiffer;

    public override TrainingPosition JobPosition => IsDynamic ? State.Position with { TotalSteps = jobSteps } : State.Position;

    private bool IsDynamic => strategy.AssignsSamplesDynamically;

    // Whether workers may join and leave the work sharing.
    private bool IsElastic => strategy.Queue?.Elastic is not null;

    // A fit that starts within an epoch also ends within one, after as many steps as its full epochs would have.
    private bool StartsMidEpoch => start.Fit.Step > 0;

    public override void Open()
    {
        if (IsDynamic && !State.SkippedSteps.IsEmpty)
        {
            throw new NotSupportedException(
                $"each rank of {strategy.GetType().Name} counts its own steps, which name no batch: remove {nameof(trainer.SkipSteps)}");
        }

        OpenBalancer();

        // Lets the search for a checkpoint notice that the data has changed since the checkpoint was saved.
        bool comparesData = data.PreprocessingDigest is not null || ResumedData.IsUsed
            || State.Checkpoints.Options is { Job: not null, Resume: true };
        State.Checkpoints.ExpectedOrder = comparesData ? () => SampleOrder.Of(data, data.Count, trainer.Seed, trainer.Shuffle) : null;
        if (!State.IsNew) return;
        CheckpointMigration.Migrate(State.Checkpoints.Options, strategy, State.Model, () => CreateSampler(data.Count, 0, 1));
    }

    public override void CheckSettingsMatch(params (string What, object? Value)[] settings)
    {
        // The default batch size is chosen only now, because it depends on the checkpoint that the fit resumes from.
        int assumed = trainer.BatchSize;
        trainer.ChooseBatchSize(data);
        if (trainer.BatchSize != assumed) OpenBalancer();
        sampleCount = TrainingSetupCheck.AllGatherSampleCounts(strategy, data).Sum();
        TrainingSetupCheck.Check(
            strategy, data,
            [
                ("the seed", trainer.Seed), ("the batch size", trainer.BatchSize), ("the shuffling", trainer.Shuffle),
                ("the dropping of the last batch", trainer.DropLast), ("the most steps", IsDynamic || IsElastic ? null : trainer.MaxSteps),
                ("the partition", trainer.Partition), .. settings,
            ]);
    }

    public override FitProgress Start(int epochs)
    {
        // 1. Create the sampler.
        State.Checkpoints.RecordOrder(() => SampleOrder.Of(data, sampleCount, trainer.Seed, trainer.Shuffle));
        // For a sharded dataset, the sampler yields whole global batches, of which each rank reads the samples in its shard.
        sampler = data.RowPartition is null
            ? CreateSampler(sampleCount, strategy.Rank, strategy.WorldSize)
            : CreateSampler(sampleCount, 0, 1);
        fixedPartition = CreateFixedPartition();

        // 2. Find the first step. If the data has shrunk, the epoch may have fewer steps than were trained. The epoch is then over, unless
        // the earlier batches were smaller, and so have not covered its samples.
        TrainingPosition position = State.Position;
        bool isOver = position.Step >= sampler.BatchesPerEpoch && (position.Samples == 0 || position.Samples >= sampler.Length);
        strategy.TrainedAhead.Expect(sampler.Length);
        start = strategy.StartFit(isOver ? position.AtEpoch(position.Epoch + 1) : position, sampler);
        if (State.IsContinuation) start = start with { Fit = State.NextFitStart };
        State.NextFitStart = start.Fit;
        State.Position = start.Rank;
        jobSteps = (long)start.Rank.Epoch * sampler.BatchesPerEpoch;

        // 3. Find the step limit, and join the work sharing, which moves a late worker's start to the other workers' step.
        long? limit = FindStepLimit(epochs);
        long maxSteps = IsElastic ? SharedSetup.BroadcastStepLimit(strategy, limit) : limit ?? long.MaxValue;
        if (strategy.Queue is { } queue && data.RowPartition is null) BeginWorkSharing(queue, epochs);

        // 4. Count the fit's steps.
        long fullSteps = (long)epochs * sampler.BatchesPerEpoch;
        long doneSteps = start.Rank.TotalSteps - start.Fit.TotalSteps;
        stepLimit = Math.Min(maxSteps, StartsMidEpoch ? fullSteps : long.MaxValue);
        plannedEnd = start.Fit.After(fullSteps, sampler);
        int completedEpochs = StartsMidEpoch ? (int)(doneSteps / sampler.BatchesPerEpoch) : start.Rank.Epoch - start.Fit.Epoch;
        // The remaining steps are counted from the position, because the completed ones may have had another batch size.
        long expected = StartsMidEpoch || IsDynamic ? fullSteps : doneSteps + CountStepsLeft(epochs);
        return new FitProgress(start.Fit.TotalSteps, completedEpochs, Math.Min(stepLimit, expected));
    }

    public override IEnumerable<StepSamples<TBatch>> ListCalibrationBatches(int worker) =>
        CalibrationSample.List(trainer, placement.LocalData, worker);

    public override bool HasNextEpoch(FitState fit) => fit.Steps < stepLimit && (StartsMidEpoch || fit.CompletedEpochs < fit.Epochs);

    public override IEnumerable<StepSamples<TBatch>> ReadEpoch(FitState fit)
    {
        isExhausted = false;
        if (IsDynamic) sampler.SetEpoch(State.Position.Epoch);
        else sampler.GoTo(State.Position);
        EpochOrder order = CreateEpochOrder(sampler);

        // Whenever the local batch sizes change or rows must move, the inner loop ends, and reading restarts at the current position.
        BatchPartition? nextPartition = ReviewPartition(fit);
        do
        {
            // The steps that were prefetched for the old partition have been dropped, so nothing reads the rows while they move.
            placement.Update(nextPartition);
            nextPartition = null;
            foreach (SharedSamples<TBatch> step in ReadSteps(order))
            {
                fit.DeferredError = data.DeferredError;
                yield return step;
                if (fit.Steps == stepLimit) yield break;
                nextPartition = ReviewPartition(fit);
                if (nextPartition is not null || placement.IsOutdated) break;
            }
        }
        while (nextPartition is not null || placement.IsOutdated);

        // With dynamic assignment, a step reads its samples without prefetching, so there may be no later step to report their error.
        if (IsDynamic && data.DeferredError is { } lateError) throw lateError;
        isExhausted = true;
    }

    public override (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step) =>
        chunked?.Train(fit, step) ?? base.Train(fit, step);

    // With work sharing, the queue still hands out a skipped step's chunks, but they have no samples.
    public override bool Skip(FitState fit, OptimizerStep<TBatch> step) => chunked?.Train(fit, step).Outcome.Stop ?? false;

    public override void Finish(FitState fit)
    {
        if (State.SharedWork is not { } work) return;
        work.Barrier();
        // The error was found too late for the workers to synchronize it during the fit.
        if (fit.End is null && data.DeferredError is { } lateError) throw lateError;
    }

    public override void Rewind(FitState fit, Exception cause)
    {
        if (State.SharedWork is { } work) work.Rewind(cause);
        else if (cause is SkeinException) RewindUnsynchronizedSteps(fit);
    }

    private FixedPartition? CreateFixedPartition()
    {
        if (data.IsOfThisRank) return FixedPartition.Of(data.Count, strategy.Rank, trainer.Seed);
        if (trainer.Partition is not { } partition) return null;
        return FixedPartition.Of(partition, data, strategy.Rank, strategy.WorldSize, trainer.Seed);
    }

    private void OpenBalancer()
    {
        if (FindObstacleToBalance() is { } obstacle) balancer.Disable(obstacle);
        else balancer.Open(Math.Min(trainer.BatchSize, data.Count), trainer.GradientAccumulation);
    }

    private long? FindStepLimit(int epochs)
    {
        State.Budget?.Recalculate(start.Rank, epochs, sampler.Length, trainer.BatchSize);
        if (State.Budget?.EndStep is not { } end) return trainer.MaxSteps;
        return Math.Min(end - start.Fit.TotalSteps, trainer.MaxSteps ?? long.MaxValue);
    }

    private long CountStepsLeft(int epochs) =>
        new StepPositions(start.Rank, sampler.Length, trainer.BatchSize).CountStepsTo(((long)start.Fit.Epoch + epochs) * sampler.Length);

    /// <summary>Moves the position back before the local steps that the ranks had not yet averaged when a rank failed.</summary>
    private void RewindUnsynchronizedSteps(FitState fit)
    {
        long unsynchronized = strategy.Traits.UnsynchronizedSteps;
        // The survivors of an elastic job pool their local steps, and a preempted job must not lose its round to a late peer.
        bool isPreempted = State.Control.SavesOnStop(fit.CancellationToken) && !State.Control.HasFailedBeforeStop;
        if (unsynchronized == 0 || isPreempted || State.Membership is not null || State.Checkpoints.Current is null) return;
        long trained = State.Position.TotalSteps - start.Rank.TotalSteps;
        var positions = new StepPositions(start.Rank, sampler.Length, trainer.BatchSize);
        fit.RewoundFrom = State.Position.TotalSteps;
        State.Position = positions.Find(Math.Max(0, trained - unsynchronized));
    }

    private void BeginWorkSharing(IStepQueue queue, int epochs)
    {
        if (IsElastic && trainer.Partition is not null && strategy.WorldSize > 1)
        {
            throw new NotSupportedException(
                $"{nameof(trainer.Partition)} fixes each worker's samples, but an elastic job's workers come and go: remove --balance");
        }

        setupsDiffer = !SharedSetup.CompareSetups(queue, trainer, data, epochs);
        if (setupsDiffer) return;
        // With pinned chunks, worker w trains part w of every step. Otherwise, the first worker that asks gets the next chunk.
        bool hasFixedSamples = !queue.AllowsUnequalWork || fixedPartition is not null || trainer.BatchSize < queue.Workers;
        bool isPinned = hasFixedSamples && !IsElastic;
        queue.Begin(isPinned);
        State.SharedWork = new SharedWork(State, queue, sampler.Length, trainer.BatchSize, isPinned);
        State.SharedWork.Join();
        start = start with { Rank = State.Position };
        State.Budget?.Recalculate(start.Rank, epochs, sampler.Length, trainer.BatchSize);
        chunked = new ChunkedSteps<TBatch>(State.SharedWork, LocateInEpoch);
    }

    /// <summary>Returns a range of any epoch's samples, for a chunk that this worker takes over from a lost worker.</summary>
    private SharedSamples<TBatch> LocateInEpoch(int epoch, SampleRange range)
    {
        DistributedSampler epochSampler = epoch == sampler.Epoch ? sampler : CreateSampler(sampleCount, strategy.Rank, strategy.WorldSize);
        if (epochSampler != sampler) epochSampler.SetEpoch(epoch);
        Dataset<TBatch> epochData = placement.LocalData.ForEpoch(trainer.Seed, epoch);
        return new(epochData, State.Device, CreateEpochOrder(epochSampler), range, trainer.GradientAccumulation);
    }

    /// <summary>Enumerates the remaining steps of the epoch with the current partition of the global batch.</summary>
    private IEnumerable<SharedSamples<TBatch>> ReadSteps(EpochOrder order)
    {
        var device = State.Device;
        Dataset<TBatch> epochData = placement.LocalData.ForEpoch(trainer.Seed, sampler.Epoch);
        // If the dataset is sharded, the shards already determine each rank's samples.
        BatchPartition? batchPartition = data.RowPartition is null ? balancer.Partition : null;
        int prefetch = ChoosePrefetch(device);
        IEnumerable<SampleRange> ranges = strategy.AssignSamples(sampler).Skip(State.Position.Step);

        // Without work sharing, each range is one step. Rows of a sharded dataset may first have to be fetched from other ranks.
        if (placement.FetchesSteps) return placement.FetchSteps(order, ranges).SelectMany(steps => ReadAhead.Of(steps, prefetch, rngWatch));
        if (chunked is null) return ReadAhead.Of(ranges.Select(CreateStep), prefetch, rngWatch);

        // With work sharing, the steps are empty, and only keep the count. Train reads the samples from the chunks that it acquires.
        long stepsLeft = Math.Min(sampler.BatchesPerEpoch - State.Position.Step, stepLimit - State.Fit!.Steps);
        IEnumerable<SharedSamples<TBatch>> chunks = State.SharedWork!.AcquireChunks(stepsLeft).Select(CreateStep);
        IEnumerable<SampleRange> emptyRanges = ranges.Select(static range => new SampleRange(range.Start, 0, range.GlobalBatchSize));
        return chunked.Read(emptyRanges.Select(CreateStep), ReadAhead.Of(chunks, prefetch, rngWatch));

        // Takes this rank's range under equal local batch sizes, and applies the balancer's sizes, if there are any.
        SharedSamples<TBatch> CreateStep(SampleRange equalRange)
        {
            // A failed worker's samples are handed out again, which must not move the learning-rate schedules back.
            jobSteps = Math.Max(jobSteps, ((long)sampler.Epoch * sampler.BatchesPerEpoch) + (equalRange.Start / trainer.BatchSize));
            BatchPartition? stepPartition = batchPartition?.ScaleTo(equalRange.GlobalBatchSize);
            SampleRange range = stepPartition?.Replace(equalRange, strategy.Rank) ?? equalRange;
            return new(epochData, device, order, range, trainer.GradientAccumulation) { MaxLocalBatch = stepPartition?.Largest };
        }
    }

    /// <summary>Returns the number of steps to prefetch.</summary>
    private int ChoosePrefetch(TorchSharp.torch.Device device)
    {
        // With dynamic assignment, prefetching would take samples away from idle ranks.
        if (IsDynamic) return 0;
        if (!data.IsInMemory) return ReadAhead.ChooseDepth(data, trainer.GivenStepsAhead);
        bool needsNextBatch = strategy.UsesNextBatch || (device.type == TorchSharp.DeviceType.CUDA && !data.MayBeRandom);
        return needsNextBatch ? 1 : 0;
    }

    /// <summary>Returns the balancer's new local batch sizes for the next step; null if they stay as they are.</summary>
    private BatchPartition? ReviewPartition(FitState fit)
    {
        // With less than half an epoch left, most rows that moved to another rank would not be read again.
        bool isTooLate = placement.MovesRows && fit.PlannedSteps - fit.Steps < sampler.BatchesPerEpoch / 2;
        return isTooLate && balancer.Mode == BalanceMode.Automatic ? null : balancer.Review();
    }

    private string? FindObstacleToBalance()
    {
        if (data.IsOfThisRank) return "each rank has a dataset of its own: pass the same dataset on every rank";
        if (trainer.Partition is not null) return $"{nameof(trainer.Partition)} fixes each rank's samples: remove it";
        return placement.CanBalance ? null : "the rows of this divided data cannot move between ranks: use fewer ranks";
    }

    /// <summary>The only place that decides the order of an epoch's samples.</summary>
    private EpochOrder CreateEpochOrder(DistributedSampler epochSampler) =>
        data.Weights?.Draw(CreateUnweightedOrder(epochSampler), trainer.Seed, epochSampler.Epoch) ?? CreateUnweightedOrder(epochSampler);

    private EpochOrder CreateUnweightedOrder(DistributedSampler epochSampler)
    {
        if (fixedPartition is not null) return EpochOrders.Of(fixedPartition.Arrange(epochSampler));
        if (!trainer.Shuffle) return EpochOrders.Sequential;
        return data.Shuffle(trainer.Seed, epochSampler.Epoch) ?? EpochOrders.Of(epochSampler.Order);
    }

    private DistributedSampler CreateSampler(int samples, int rank, int worldSize) =>
        new(samples, trainer.BatchSize, rank, worldSize, trainer.Seed, trainer.Shuffle, trainer.DropLast);
}
