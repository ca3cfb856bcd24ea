using Skein.Collectives.Memory;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>The fit: epochs, and where they begin.</content>
public partial class Trainer<TBatch>
{
    private FitTally? tally;
    private AnomalyWatch? anomalies;

    private TrainingReport Fit(Dataset<TBatch> data, int epochs, CancellationToken cancellationToken)
    {
        MigrateCheckpoints(data.Count);
        Attach();
        using TrainingCheckpoints? saving = BeginCheckpoints();
        int count = CountsOfRanks(data).Sum();
        TrainingAgreement.Check(
            Strategy, data, ("the seed", Seed), ("the batch size", BatchSize),
            ("the shuffling", Shuffle), ("the dropping of the last batch", DropLast),
            ("the number of epochs", epochs),
            // Where ranks share out epochs, each ends with as many steps of its own as it likes.
            ("the most steps", Strategy.SharesOutEpochs ? null : MaxSteps), ("the partition", Partition),
            ("the validation", Validation is null ? null : "given"));
        using var modes = TrainingModes.Train(model);
        (optim.Optimizer optimizer, StepBatch<TBatch> batch) = Prepare();
        if (PassOver(epochs) is { } ended) return ended;
        CheckSampleOrder(data, count);
        BeginValidation();
        var sampler = new DistributedSampler(count, BatchSize, Strategy.Rank, Strategy.WorldSize, Seed, Shuffle, DropLast);
        OwnShare? share = data.IsOfThisRank ? OwnShare.Of(data.Count, Strategy.Rank, Seed)
            : Partition is null ? null
            : OwnShare.Of(Partition, data, Strategy.Rank, Strategy.WorldSize, Seed);
        Device device = ModelDevice;
        int ahead = data.IsInMemory ? (Strategy.LooksAhead ? 1 : 0) : StepsAhead;
        // Where ranks share out an epoch as they go, what one takes early another lacks.
        if (Strategy.SharesOutEpochs) ahead = 0;
        FitStart start = Begin(sampler);
        Generation?.Begin(Position);
        Schedules.GoTo(optimizer, Position);
        // A fit that begins within an epoch ends within one, after as many samples. Others go to the end of their last epoch, of which a
        // rank may take more or fewer batches than one of the sampler's ranks.
        bool cut = start.Fit.Step > 0;
        long limit = Math.Min(MaxSteps ?? long.MaxValue, cut ? (long)epochs * sampler.BatchesPerEpoch : long.MaxValue);
        long steps = start.Rank.TotalSteps - start.Fit.TotalSteps;
        int passes = start.Fit.Step == 0 ? start.Rank.Epoch - start.Fit.Epoch : (int)(steps / sampler.BatchesPerEpoch);
        tally = new FitTally(Strategy, objective.IsSum);
        BeginTally();
        StartCallbacks(epochs, steps, Math.Min(limit, (long)epochs * sampler.BatchesPerEpoch));
        FitEnd? end = CatchUp(steps, cancellationToken);
        clock!.Take();
        // Where a resumed training is further on than this fit goes, the next one begins where this one would have ended.
        TrainingPosition whole = start.Fit.After((long)epochs * sampler.BatchesPerEpoch, sampler);

        while (end is null && steps < limit && (cut || passes < epochs))
        {
            if (Strategy.SharesOutEpochs) sampler.SetEpoch(Position.Epoch);
            else sampler.GoTo(Position);
            ReadOnlyMemory<long> order = share?.Arrange(sampler) ?? sampler.Order;
            tally.BeginEpoch(Position.Step);
            bool isWhole = true;
            IEnumerable<SharedSamples<TBatch>> epoch = Strategy.Samples(sampler).Skip(Position.Step)
                .Select(share => new SharedSamples<TBatch>(data, device, order, share, GradientAccumulation));
            clock!.Enter(StepPhase.Data);
            foreach (SharedSamples<TBatch> step in ReadAhead.Of(epoch, ahead))
            {
                clock!.Enter(StepPhase.Other);
                batch.MoveTo(step);
                batch.Wishes = OwnWishes(cancellationToken);
                StepOutcome outcome = Step(optimizer, batch, steps++);
                tally.Add(outcome, batch.GlobalSize);
                end = (outcome.Stop ? Heed(cancellationToken) : null) ?? EndStep(steps, cancellationToken);
                isWhole = !Strategy.SharesOutEpochs && Position.Step == sampler.BatchesPerEpoch;
                if (!isWhole) BetweenSteps(end);
                if (end is not null || steps == limit) break;
                isWhole = true;
                clock!.Enter(StepPhase.Data);
            }

            clock!.Enter(StepPhase.Other);

            if (!isWhole) break;
            passes++;
            end = EndEpoch(tally.EpochLoss, steps, end, cancellationToken);
            BetweenSteps(end);
        }

        begins = start.Rank.TotalSteps > whole.TotalSteps ? whole : Position;
        return End(steps, passes, epochs, end, cancellationToken);
    }

    /// <summary>The samples that each rank brings; one number where all have the same. Collective.</summary>
    private int[] CountsOfRanks(Dataset<TBatch> data)
    {
        if (!data.IsOfThisRank) return [data.Count];
        CheckMeeting("per-rank datasets");
        var counts = new double[Strategy.WorldSize + 1];
        (counts[Strategy.Rank], counts[^1]) = (data.Count, 1);
        Strategy.Sum(counts);
        // Where several ranks have parts of one model, each has brought the same.
        double copies = counts[^1] / Strategy.WorldSize;
        return [.. counts.SkipLast(1).Select(count => (int)(count / copies))];
    }

    private void CheckMeeting(string feature)
    {
        if (Strategy.WorldSize == 1 || Strategy.Others.Groups.Any()) return;
        throw new NotSupportedException(
            $"{Strategy.GetType().Name} does not synchronize the ranks in every step, which {feature} require: " +
            $"pass the same {nameof(Dataset)} on every rank");
    }

    /// <summary>Makes ready what every fit needs, once the model is attached.</summary>
    private (optim.Optimizer Optimizer, StepBatch<TBatch> Batch) Prepare()
    {
        // Other ranks' parts lie between this one's, so that what comes next does not fit where they were.
        if (Strategy.DividesParameters) NativePages.TrimHeap();
        optim.Optimizer optimizer = PrepareOptimizer();
        ApplyRestored();
        failures = BackwardFailure.Of(model);
        objective.Begin(Strategy);
        comparedAfter = -1;
        CompareReplicas();
        modules?.Dispose();
        modules = ModuleSpans.Of(model);
        clock = new StepClock(Strategy, modules);
        var batch = new StepBatch<TBatch>(objective) { Trained = withGradients, Clock = clock };
        anomalies?.Dispose();
        if (DetectAnomaly)
        {
            batch.Anomalies = anomalies = AnomalyWatch.Of(model, batch, Strategy.Rank);
            failures = [.. failures, anomalies.Failure];
        }

        return (optimizer, batch);
    }

    private TrainingReport End(long steps, int passes, int epochs, FitEnd? end, CancellationToken cancellationToken)
    {
        // Before the strategy ends the fit, which a resumed one does again.
        long? savedStep = EndCheckpoints(end);
        Strategy.Complete();
        FitEnd why = end ?? (steps == MaxSteps && passes < epochs ? FitEnd.MaxSteps : FitEnd.Epochs);
        EndValidation(why, steps);
        TrainingReport report = tally!.Report(steps, passes) with { End = why, Evaluations = evaluations?.All ?? [] };
        foreach (ITrainerCallback callback in active) callback.OnFitEnd(context!, report);
        active = [];
        if (end == FitEnd.Cancellation)
        {
            throw new TrainingCanceledException($"training was cancelled after step {steps}", report, savedStep, cancellationToken);
        }

        fits.Add(new EndedFit(epochs, why, begins));
        return report;
    }

    /// <summary>Agrees with the strategy on where the fit begins, and brings the schedules there.</summary>
    private FitStart Begin(DistributedSampler sampler)
    {
        // Of other data, an epoch that has fewer steps than have been done is over; but batches may have been smaller before.
        bool isOver = Position.Step >= sampler.BatchesPerEpoch
            && (Strategy.SharesOutEpochs || Position.Samples == 0 || Position.Samples >= sampler.Order.Length);
        TrainingPosition at = isOver ? Position.AtEpoch(Position.Epoch + 1) : Position;
        FitStart start = Strategy.Begin(at, sampler);
        Position = start.Rank;
        return goesOn ? start with { Fit = begins } : start;
    }
}
