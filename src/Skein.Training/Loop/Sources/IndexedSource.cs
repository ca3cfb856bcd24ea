using Skein.Training.Checkpointing;
using Skein.Training.Compatibility;
using Skein.Training.Data;

namespace Skein.Training;

/// <summary>Supplies the steps of a map-style dataset: a sampler defines the global batches, and the strategy this rank's part.</summary>
internal sealed class IndexedSource<TBatch>(Trainer<TBatch> trainer, Dataset<TBatch> data) : BatchSource<TBatch>(trainer.Core)
{
    private readonly Strategy strategy = trainer.Strategy;
    private int count;
    private DistributedSampler sampler = null!;
    private OwnShare? ownShare;
    private FitStart start;
    private TrainingPosition plannedEnd;
    private long stepLimit;
    private bool isExhausted;

    // With dynamic assignment, a rank's number of steps in an epoch is not known in advance.
    public override bool IsEpochComplete => isExhausted || (!IsDynamic && State.Position.Step == sampler.BatchesPerEpoch);

    // A resumed run may be further on than this fit goes. The next fit then starts where this one would have ended.
    public override TrainingPosition NextFitStart => start.Rank.TotalSteps > plannedEnd.TotalSteps ? plannedEnd : State.Position;

    private bool IsDynamic => strategy.AssignsSamplesDynamically;

    // Such a fit also ends within an epoch, after as many samples as its epochs have.
    private bool StartsMidEpoch => start.Fit.Step > 0;

    public override void Open()
    {
        State.Checkpoints.ExpectedOrder =
            data.PreprocessingDigest is null ? null : () => SampleOrder.Of(data, data.Count, trainer.Seed, trainer.Shuffle);
        if (!State.IsNew) return;
        ReleasedCheckpoints.Migrate(State.Checkpoints.Options, strategy, State.Model, () => CreateSampler(data.Count, 0, 1));
    }

    public override void CheckAgreement(params (string What, object? Value)[] settings)
    {
        count = TrainingAgreement.CountsOfRanks(strategy, data).Sum();
        TrainingAgreement.Check(
            strategy, data,
            [
                ("the seed", trainer.Seed), ("the batch size", trainer.BatchSize), ("the shuffling", trainer.Shuffle),
                ("the dropping of the last batch", trainer.DropLast), ("the most steps", IsDynamic ? null : trainer.MaxSteps),
                ("the partition", trainer.Partition), .. settings,
            ]);
    }

    public override FitProgress Start(int epochs)
    {
        State.Checkpoints.RecordOrder(() => SampleOrder.Of(data, count, trainer.Seed, trainer.Shuffle));
        sampler = data.Division is null ? CreateSampler(count, strategy.Rank, strategy.WorldSize) : CreateSampler(count, 0, 1);
        ownShare = data.IsOfThisRank ? OwnShare.Of(data.Count, strategy.Rank, trainer.Seed)
            : trainer.Partition is { } partition ? OwnShare.Of(partition, data, strategy.Rank, strategy.WorldSize, trainer.Seed)
            : null;
        strategy.SamplesAreMixed = trainer.Shuffle && data.Division is null && ownShare is null;

        // With other data, the epoch may have fewer steps than were done. It is then over, unless earlier batches were smaller.
        TrainingPosition at = State.Position;
        bool isOver = at.Step >= sampler.BatchesPerEpoch && (IsDynamic || at.Samples == 0 || at.Samples >= sampler.Length);
        start = strategy.StartFit(isOver ? at.AtEpoch(at.Epoch + 1) : at, sampler);
        if (State.IsContinuation) start = start with { Fit = State.NextFitStart };
        State.Position = start.Rank;

        long planned = (long)epochs * sampler.BatchesPerEpoch, done = start.Rank.TotalSteps - start.Fit.TotalSteps;
        stepLimit = Math.Min(trainer.MaxSteps ?? long.MaxValue, StartsMidEpoch ? planned : long.MaxValue);
        plannedEnd = start.Fit.After(planned, sampler);
        int completedEpochs = StartsMidEpoch ? (int)(done / sampler.BatchesPerEpoch) : start.Rank.Epoch - start.Fit.Epoch;
        return new FitProgress(start.Fit.TotalSteps, completedEpochs, Math.Min(stepLimit, planned));
    }

    public override bool HasNextEpoch(FitState fit) => fit.Steps < stepLimit && (StartsMidEpoch || fit.CompletedEpochs < fit.Epochs);

    public override IEnumerable<StepSamples<TBatch>> ReadEpoch(FitState fit)
    {
        isExhausted = false;
        if (IsDynamic) sampler.SetEpoch(State.Position.Epoch);
        else sampler.GoTo(State.Position);
        EpochOrder order = OrderOfEpoch();
        var device = State.Device;
        Dataset<TBatch> epochData = data.ForEpoch(trainer.Seed, sampler.Epoch);
        IEnumerable<SharedSamples<TBatch>> steps = strategy.AssignSamples(sampler).Skip(State.Position.Step)
            .Select(range => new SharedSamples<TBatch>(epochData, device, order, range, trainer.GradientAccumulation));
        bool needsNext = strategy.UsesNextBatch || (device.type == TorchSharp.DeviceType.CUDA && !data.MayBeRandom);
        // With dynamic assignment, prefetching would take samples from ranks that are idle.
        int prefetch = IsDynamic ? 0 : !data.IsInMemory ? trainer.StepsAhead : needsNext ? 1 : 0;
        foreach (SharedSamples<TBatch> step in ReadAhead.Of(steps, prefetch))
        {
            yield return step;
            if (fit.Steps == stepLimit) yield break;
        }

        isExhausted = true;
    }

    /// <summary>The only place that decides the order of an epoch's samples.</summary>
    private EpochOrder OrderOfEpoch() =>
        ownShare is not null ? EpochOrders.Of(ownShare.Arrange(sampler))
        : !trainer.Shuffle ? EpochOrders.Sequential
        : data.Shuffle(trainer.Seed, sampler.Epoch) ?? EpochOrders.Of(sampler.Order);

    private DistributedSampler CreateSampler(int samples, int rank, int worldSize) =>
        new(samples, trainer.BatchSize, rank, worldSize, trainer.Seed, trainer.Shuffle, trainer.DropLast);
}
