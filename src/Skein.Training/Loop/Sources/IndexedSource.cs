using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compatibility;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>Supplies the steps of a map-style dataset: a sampler defines the global batches, and the strategy this rank's part.</summary>
internal sealed class IndexedSource<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data) : BatchSource<TBatch>(trainer.Core)
{
    private readonly Strategy strategy = trainer.Strategy;
    private readonly BatchBalancer balancer = trainer.Core.Balancer;
    private readonly GeneratorWatch? watch = trainer.GivenStepsAhead is null && !data.IsInMemory ? new() : null;
    private readonly SamplePlacement<TBatch> placement = new(trainer, data);
    private int sampleCount;
    private DistributedSampler sampler = null!;
    private OwnShare? fixedPartition;
    private ChunkedSteps<TBatch>? chunked;
    private FitStart start;
    private TrainingPosition plannedEnd;
    private long stepLimit;
    private long jobSteps;
    private bool isExhausted;
    private bool setupsDiffer;

    // With dynamic assignment, a rank's number of steps in an epoch is not known in advance.
    public override bool IsEpochComplete => isExhausted || (!IsDynamic && State.Position.Step == sampler.BatchesPerEpoch);

    // A resumed run may be further on than this fit goes. The next fit then starts where this one would have ended.
    public override TrainingPosition NextFitStart => start.Rank.TotalSteps > plannedEnd.TotalSteps ? plannedEnd : State.Position;

    public override bool MixesSamples => trainer.Shuffle && placement.CanMix && fixedPartition is null;

    public override bool HasComparableGradients => placement.HasAlikeSamples && trainer.Partition is null && !IsDynamic && !IsElastic;

    public override bool EndsTogether => !IsDynamic && !setupsDiffer;

    public override TrainingPosition JobPosition => IsDynamic ? State.Position with { TotalSteps = jobSteps } : State.Position;

    private bool IsDynamic => strategy.AssignsSamplesDynamically;

    private bool IsElastic => strategy.Queue?.Elastic is not null;

    // Such a fit also ends within an epoch, after as many samples as its epochs have.
    private bool StartsMidEpoch => start.Fit.Step > 0;

    public override void Open()
    {
        if (IsDynamic && !State.SkippedSteps.IsEmpty)
        {
            throw new NotSupportedException(
                $"each rank of {strategy.GetType().Name} counts its own steps, which name no batch: remove {nameof(trainer.SkipSteps)}");
        }

        OpenBalancer();
        bool comparesData = data.PreprocessingDigest is not null || State.Checkpoints.Options is { Job: not null, Resume: true };
        State.Checkpoints.ExpectedOrder = comparesData ? () => SampleOrder.Of(data, data.Count, trainer.Seed, trainer.Shuffle) : null;
        if (!State.IsNew) return;
        ReleasedCheckpoints.Migrate(State.Checkpoints.Options, strategy, State.Model, () => CreateSampler(data.Count, 0, 1));
    }

    public override void CheckSettingsMatch(params (string What, object? Value)[] settings)
    {
        // Only now, because it depends on the checkpoint that the fit resumes from.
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
        State.Checkpoints.RecordOrder(() => SampleOrder.Of(data, sampleCount, trainer.Seed, trainer.Shuffle));
        sampler = data.Division is null ? CreateSampler(sampleCount, strategy.Rank, strategy.WorldSize) : CreateSampler(sampleCount, 0, 1);
        fixedPartition = data.IsOfThisRank ? OwnShare.Of(data.Count, strategy.Rank, trainer.Seed)
            : trainer.Partition is { } partition ? OwnShare.Of(partition, data, strategy.Rank, strategy.WorldSize, trainer.Seed)
            : null;

        // With other data, the epoch may have fewer steps than were done. It is then over, unless earlier batches were smaller.
        TrainingPosition position = State.Position;
        bool isOver = position.Step >= sampler.BatchesPerEpoch && (position.Samples == 0 || position.Samples >= sampler.Length);
        strategy.TrainedAhead.Expect(sampler.Length);
        start = strategy.StartFit(isOver ? position.AtEpoch(position.Epoch + 1) : position, sampler);
        if (State.IsContinuation) start = start with { Fit = State.NextFitStart };
        State.Position = start.Rank;
        jobSteps = (long)start.Rank.Epoch * sampler.BatchesPerEpoch;
        long? limit = FindStepLimit(epochs);
        long maxSteps = IsElastic ? SharedSetup.BroadcastStepLimit(strategy, limit) : limit ?? long.MaxValue;
        if (strategy.Queue is { } queue && data.Division is null) BeginWorkSharing(queue, epochs);

        long planned = (long)epochs * sampler.BatchesPerEpoch, done = start.Rank.TotalSteps - start.Fit.TotalSteps;
        stepLimit = Math.Min(maxSteps, StartsMidEpoch ? planned : long.MaxValue);
        plannedEnd = start.Fit.After(planned, sampler);
        int completedEpochs = StartsMidEpoch ? (int)(done / sampler.BatchesPerEpoch) : start.Rank.Epoch - start.Fit.Epoch;
        // Earlier batches may have had another size.
        long expected = StartsMidEpoch || IsDynamic ? planned : done + CountStepsLeft(epochs);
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
        BatchShares? next = ReviewPartition(fit);
        do
        {
            // The steps that were prefetched for the old shares have been dropped, so nothing reads the rows while they move.
            placement.Update(next);
            next = null;
            foreach (SharedSamples<TBatch> step in ReadSteps(order))
            {
                fit.DeferredError = data.DeferredError;
                yield return step;
                if (fit.Steps == stepLimit) yield break;
                next = ReviewPartition(fit);
                if (next is not null || placement.IsOutdated) break;
            }
        }
        while (next is not null || placement.IsOutdated);

        // With dynamic assignment a step reads its own samples, so no later one may be left to carry their error.
        if (IsDynamic && data.DeferredError is { } lateError) throw lateError;
        isExhausted = true;
    }

    public override (StepOutcome Outcome, int LocalSamples) Train(FitState fit, OptimizerStep<TBatch> step) =>
        chunked?.Train(fit, step) ?? base.Train(fit, step);

    // The queue still hands out the step's chunks, which have no samples.
    public override bool Skip(FitState fit, OptimizerStep<TBatch> step) => chunked?.Train(fit, step).Outcome.Stop ?? false;

    public override void Finish(FitState fit)
    {
        if (State.SharedWork is not { } work) return;
        work.Barrier();
        // The error was found too late for a meeting within the fit.
        if (fit.End is null && data.DeferredError is { } lateError) throw lateError;
    }

    public override void Rewind(FitState fit, Exception cause)
    {
        if (State.SharedWork is { } work) work.Rewind(cause);
        else if (cause is SkeinException) RewindUnsynchronizedSteps(fit);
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

    private void RewindUnsynchronizedSteps(FitState fit)
    {
        long unshared = strategy.Traits.UnsharedSteps;
        // The survivors of an elastic job pool their local steps, and a preempted job must not lose its round to a late peer.
        bool isPreempted = State.Control.SavesOnStop(fit.CancellationToken) && !State.Control.HasFailedBeforeStop;
        if (unshared == 0 || isPreempted || State.Membership is not null || State.Checkpoints.Current is null) return;
        long trained = State.Position.TotalSteps - start.Rank.TotalSteps;
        var positions = new StepPositions(start.Rank, sampler.Length, trainer.BatchSize);
        fit.RewoundFrom = State.Position.TotalSteps;
        State.Position = positions.Find(Math.Max(0, trained - unshared));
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
        bool hasFixedSamples = !queue.AllowsSharing || fixedPartition is not null || trainer.BatchSize < queue.Workers;
        bool isPinned = hasFixedSamples && !IsElastic;
        queue.Begin(isPinned);
        State.SharedWork = new SharedWork(State, queue, sampler.Length, trainer.BatchSize, isPinned);
        State.SharedWork.Join();
        start = start with { Rank = State.Position };
        State.Budget?.Recalculate(start.Rank, epochs, sampler.Length, trainer.BatchSize);
        chunked = new ChunkedSteps<TBatch>(State.SharedWork, LocateInEpoch);
    }

    private SharedSamples<TBatch> LocateInEpoch(int epoch, SampleRange range)
    {
        DistributedSampler epochSampler = epoch == sampler.Epoch ? sampler : CreateSampler(sampleCount, strategy.Rank, strategy.WorldSize);
        if (epochSampler != sampler) epochSampler.SetEpoch(epoch);
        return new(placement.LocalData.ForEpoch(trainer.Seed, epoch), State.Device, CreateEpochOrder(epochSampler), range, trainer.GradientAccumulation);
    }

    /// <summary>Enumerates the rest of the epoch with the current shares.</summary>
    private IEnumerable<SharedSamples<TBatch>> ReadSteps(EpochOrder order)
    {
        var device = State.Device;
        Dataset<TBatch> epochData = placement.LocalData.ForEpoch(trainer.Seed, sampler.Epoch);
        // Of divided data, a rank takes the samples that it holds.
        BatchShares? batchPartition = data.Division is null ? balancer.Partition : null;
        bool needsNext = strategy.UsesNextBatch || (device.type == TorchSharp.DeviceType.CUDA && !data.MayBeRandom);
        // With dynamic assignment, prefetching would take samples from ranks that are idle.
        int prefetch = IsDynamic ? 0 : !data.IsInMemory ? trainer.StepsAhead : needsNext ? 1 : 0;
        IEnumerable<SampleRange> ranges = strategy.AssignSamples(sampler).Skip(State.Position.Step);
        if (placement.FetchesSteps) return placement.FetchSteps(order, ranges).SelectMany(steps => ReadAhead.Of(steps, prefetch, watch));
        if (chunked is null) return ReadAhead.Of(ranges.Select(CreateStep), prefetch, watch);

        long stepsLeft = Math.Min(sampler.BatchesPerEpoch - State.Position.Step, stepLimit - State.Fit!.Steps);
        IEnumerable<SharedSamples<TBatch>> chunks = ReadAhead.Of(State.SharedWork!.AcquireChunks(stepsLeft).Select(CreateStep), prefetch, watch);
        return chunked.Read(ranges.Select(range => CreateStep(new SampleRange(range.Start, 0, range.GlobalBatchSize))), chunks);

        SharedSamples<TBatch> CreateStep(SampleRange equal)
        {
            // A failed worker's samples are handed out again, and must not turn the schedules back.
            jobSteps = Math.Max(jobSteps, ((long)sampler.Epoch * sampler.BatchesPerEpoch) + (equal.Start / trainer.BatchSize));
            BatchShares? stepPartition = batchPartition?.ScaleTo(equal.GlobalBatchSize);
            SampleRange range = stepPartition?.Replace(equal, strategy.Rank) ?? equal;
            return new(epochData, device, order, range, trainer.GradientAccumulation) { LargestShare = stepPartition?.Largest };
        }
    }

    private BatchShares? ReviewPartition(FitState fit)
    {
        // Most of the rows that moved this late would not be read again.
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

    private EpochOrder CreateUnweightedOrder(DistributedSampler epochSampler) =>
        fixedPartition is not null ? EpochOrders.Of(fixedPartition.Arrange(epochSampler))
        : !trainer.Shuffle ? EpochOrders.Sequential
        : data.Shuffle(trainer.Seed, epochSampler.Epoch) ?? EpochOrders.Of(epochSampler.Order);

    private DistributedSampler CreateSampler(int samples, int rank, int worldSize) =>
        new(samples, trainer.BatchSize, rank, worldSize, trainer.Seed, trainer.Shuffle, trainer.DropLast);
}
