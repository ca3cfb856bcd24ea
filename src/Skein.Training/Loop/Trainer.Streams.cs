using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Telemetry;
using static TorchSharp.torch;

namespace Skein.Training;

/// <content>Training on streams, whose ranks agree before each step on what there is.</content>
public partial class Trainer<TBatch>
{
    /// <summary>
    /// Trains for <paramref name="epochs"/> passes over the ranks' streams, or until <see cref="MaxSteps"/>. A step takes
    /// <see cref="GradientAccumulation"/> batches from each rank, weighted by their sample counts; <see cref="BatchSize"/> is ignored.
    /// Otherwise it works like <see cref="FitAsync(Dataset{TBatch}, int, CancellationToken)"/>.
    /// </summary>
    /// <exception cref="NotSupportedException">The strategy does not synchronize the ranks in every step.</exception>
    public Task<TrainingReport> FitAsync(
        IterableDataset<TBatch> trainingData, int epochs = 1, CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(trainingData);
        ArgumentOutOfRangeException.ThrowIfLessThan(epochs, 1);
        return Run("train", () => Fit(trainingData, epochs, cancellationToken), cancellationToken);
    }

    private TrainingReport Fit(IterableDataset<TBatch> data, int epochs, CancellationToken cancellationToken)
    {
        CheckMeeting("streams");
        Attach();
        using TrainingCheckpoints? saving = BeginCheckpoints();
        TrainingAgreement.Check(
            Strategy, ("the number of epochs", epochs), ("the most steps", MaxSteps), ("the micro-batches", GradientAccumulation),
            ("uneven ends", data.Ends),
            ("the validation", Validation is null ? null : "given"));
        using var modes = TrainingModes.Train(model);
        (optim.Optimizer optimizer, StepBatch<TBatch> batch) = Prepare();
        if (PassOver(epochs) is { } ended) return ended;
        BeginValidation();
        Schedules.GoTo(optimizer, Position);
        tally = new FitTally(Strategy, objective.IsSum);
        BeginTally();
        clock!.Take();
        (long steps, int passes) =
            goesOn ? (Position.TotalSteps - begins.TotalSteps, Position.Epoch - begins.Epoch) : (0, 0);
        StartCallbacks(epochs, steps, MaxSteps);
        FitEnd? end = CatchUp(steps, cancellationToken);
        while (end is null && passes < epochs)
        {
            tally.BeginEpoch(Position.Step);
            bool whole = true;
            clock!.Enter(StepPhase.Data);
            foreach (StreamedSamples<TBatch>? step in Steps(data, Position.Step, cancellationToken))
            {
                clock!.Enter(StepPhase.Other);
                if (step is null && steps != MaxSteps) end = FitEnd.Cancellation;
                whole = false;
                if (step is null || steps == MaxSteps) break;
                batch.MoveTo(step);
                batch.Wishes = OwnWishes(cancellationToken);
                StepOutcome outcome = Step(optimizer, batch, steps++);
                tally.Add(outcome, batch.GlobalSize);
                end = (outcome.Stop ? Heed(cancellationToken) : null) ?? EndStep(steps, cancellationToken);
                BetweenSteps(end);
                whole = end is null;
                if (!whole) break;
                clock!.Enter(StepPhase.Data);
            }

            clock!.Enter(StepPhase.Other);

            if (!whole) break;
            passes++;
            end = EndEpoch(tally.EpochLoss, steps, end, cancellationToken);
        }

        begins = Position;
        return End(steps, passes, epochs, end, cancellationToken);
    }

    /// <summary>
    /// The steps of one pass over the streams, after the first <paramref name="skip"/>. Ends with null once any rank is cancelled: its read
    /// may have been interrupted, and a step without its batches would still count, so a resumed fit would skip them. Collective.
    /// </summary>
    private IEnumerable<StreamedSamples<TBatch>?> Steps(IterableDataset<TBatch> data, int skip, CancellationToken cancellationToken)
    {
        using var reader = new BatchReader<TBatch>(data, StepsAhead * GradientAccumulation, cancellationToken);
        ReadBatch<TBatch>? last = null;
        bool hasEnded = false;
        try
        {
            while (true)
            {
                List<ReadBatch<TBatch>> mine = Take(reader);
                hasEnded |= mine.Count == 0;
                if (mine.Count == 0 && data.Ends == UnevenEnds.Repeat && !cancellationToken.IsCancellationRequested)
                {
                    reader.Restart();
                    mine = Take(reader);
                }

                // Where several ranks have parts of one model, each brings the same.
                Span<double> sums =
                    [mine.Sum(static batch => batch.Size), hasEnded ? 1 : 0, 1, cancellationToken.IsCancellationRequested ? 1 : 0];
                Strategy.Sum(sums);
                double copies = sums[2] / Strategy.WorldSize, ended = sums[1] / copies;
                bool isOver = data.Ends == UnevenEnds.Drop ? ended > 0 : ended == Strategy.WorldSize;
                bool isCancelled = sums[3] > 0;
                if (isOver || isCancelled)
                {
                    mine.ForEach(static batch => batch.Dispose());
                    if (isCancelled) yield return null;
                    yield break;
                }

                if (skip > 0) skip--;
                else yield return new StreamedSamples<TBatch>(mine, Math.Max(1, (int)(sums[0] / copies)), GradientAccumulation, last);
                if (mine.Count == 0) continue;
                last?.Dispose();
                last = mine[^1];
                mine.SkipLast(1).ToList().ForEach(static batch => batch.Dispose());
            }
        }
        finally
        {
            last?.Dispose();
        }
    }

    private List<ReadBatch<TBatch>> Take(BatchReader<TBatch> reader)
    {
        var batches = new List<ReadBatch<TBatch>>(GradientAccumulation);
        while (batches.Count < GradientAccumulation && reader.Next() is { } next) batches.Add(next);
        return batches;
    }
}
