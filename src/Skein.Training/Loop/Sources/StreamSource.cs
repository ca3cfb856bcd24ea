using Skein.Core.Notices;
using Skein.Training.Data;
using TorchSharp.Modules;

namespace Skein.Training.Loop.Sources;

/// <summary>
/// Supplies the steps of a fit over an iterable dataset, of which each rank reads its own stream. Before each step, the ranks all-reduce
/// how much they have read, which gives the global batch size and shows whether the epoch is over. A rank whose stream has ended runs dummy
/// batches, like PyTorch's <c>Join</c>.
/// </summary>
/// <remarks>
/// A <see cref="StreamCursor"/> counts each rank's batches, so that a resumed fit can skip the batches that it has trained. A <em>live</em>
/// stream, such as a message queue, cannot be read again: nothing is skipped, and every batch that is read must be trained.
/// </remarks>
internal sealed class StreamSource<TBatch>(Trainer<TBatch> trainer, IterableDataset<TBatch> data) : BatchSource<TBatch>(trainer.Core)
{
    private const int CalibrationBatches = 8;

    private readonly Strategy strategy = trainer.Strategy;

    // The latest batches, for the dummy passes of a rank whose stream has ended, and to measure batch norm statistics.
    private readonly List<ReadBatch<TBatch>> recent = [];
    private int maxRecent;

    // Whether the epoch is over on all ranks, and whether this rank's stream has ended in it.
    private bool isExhausted;
    private bool hasLocalStreamEnded;

    // The number of batches that each rank has consumed in this epoch, and the sum of their checksums.
    private StreamCursor cursor = null!;

    public override bool IsEpochComplete => isExhausted;

    public override void Open()
    {
        TrainingSetupCheck.CheckSynchronous(strategy, "streams");
        State.Balancer.Disable("each rank's stream sets the size of its batches: pass a map-style dataset");
    }

    public override void CheckSettingsMatch(params (string What, object? Value)[] settings) => TrainingSetupCheck.Check(
        strategy,
        [
            ("the most steps", trainer.MaxSteps), ("the micro-batches", trainer.GradientAccumulation), ("uneven ends", data.Ends),
            ("whether the streams are round-robin", data.IsRoundRobin), ("whether the streams are live", data.IsLive), .. settings,
        ]);

    public override FitProgress Start(int epochs)
    {
        bool calibrates = strategy.Traits.StepsIndependently && ModuleTree.OfType<BatchNorm>(State.Model).Any();
        maxRecent = calibrates ? CalibrationBatches : 1;
        TrainingPosition start = State.IsContinuation ? State.NextFitStart : State.Position;
        State.NextFitStart = start;
        return new FitProgress(start.TotalSteps, State.Position.Epoch - start.Epoch, trainer.MaxSteps);
    }

    public override bool HasNextEpoch(FitState fit) => fit.CompletedEpochs < fit.Epochs;

    public override IEnumerable<StepSamples<TBatch>> ReadEpoch(FitState fit)
    {
        int accumulation = trainer.GradientAccumulation;
        int prefetch = data.IsLive ? 0 : trainer.StepsAhead * accumulation;
        using var reader = new BatchReader<TBatch>(data, prefetch, fit.CancellationToken);
        isExhausted = hasLocalStreamEnded = false;
        cursor = new StreamCursor(0, 0, new long[strategy.WorldSize]);
        List<ReadBatch<TBatch>> local = [];
        try
        {
            SkipTrained(reader, fit.CancellationToken);
            while (true)
            {
                bool isAtLimit = fit.Steps >= trainer.MaxSteps;
                // At the step limit, a stream that is not live is read once more, to see whether the epoch is complete.
                if (isAtLimit && data.IsLive) yield break;
                local = ReadBatches(reader, accumulation, fit.CancellationToken);
                ReadCounts counts = AllReduceReadCounts(local, fit.CancellationToken);

                // These batches are not trained if the epoch is over, or if a rank was cancelled, whose read may be incomplete. A live
                // stream would lose them, so it trains them as one last step.
                bool dropsStep = counts.IsCancelled ? !MustTrain(counts) : counts.IsOver;
                if (counts.IsCancelled && dropsStep && !isAtLimit) fit.End = FitEnd.Cancellation;
                isExhausted = counts.IsOver && !counts.IsCancelled;
                if (dropsStep || isAtLimit) yield break;

                cursor = cursor.After(counts.Batches, counts.Checksum);
                int maxBatches = Math.Max(1, (int)counts.Batches.Max());
                yield return new StreamedSamples<TBatch>(local, Math.Max(1, (int)counts.Samples.Sum()), maxBatches, recent.LastOrDefault());
                Release(local);
                if (!counts.IsCancelled) continue;

                // That was the last step of a cancelled live stream.
                fit.End = FitEnd.Cancellation;
                yield break;
            }
        }
        finally
        {
            Release(local);
        }
    }

    public override IEnumerable<StepSamples<TBatch>> ListCalibrationBatches(int worker) => recent
        .Where(static batch => batch.IsUnchanged())
        .Select(static batch => new StreamedSamples<TBatch>([batch], batch.Size, maxBatches: 1, last: null));

    public override void Finish(FitState fit)
    {
        // A resumed fit could not repeat a live stream's steps since the last checkpoint.
        bool wouldLoseBatches = data.IsLive && fit.End == FitEnd.Cancellation && fit.Steps > 0;
        if (wouldLoseBatches && State.Checkpoints.Current is not null) State.Control.RequestCheckpoint();
    }

    public override void Close() => TrimRecent(0);

    public override void Advance(StepSamples<TBatch> samples)
    {
        base.Advance(samples);
        State.StreamCursor = cursor with { TotalSteps = State.Position.TotalSteps };
    }

    /// <summary>Returns whether the batches of a cancelled read must be trained, because a live stream would lose them.</summary>
    private bool MustTrain(ReadCounts cancelled)
    {
        // A rank that has never had a batch has no dummy batch either, and could not join the passes of a sharded model.
        bool allHaveBatch = cursor.After(cancelled.Batches, 0).Batches.Min() > 0;
        return data.IsLive && cancelled.Batches.Sum() > 0 && (allHaveBatch || !strategy.Layout.ForwardIsCollective);
    }

    private void WarnOfChangedStream(long trained)
    {
        if (!strategy.IsMain) return;
        string warning = $"the stream has changed: the fit skipped {cursor.Batches.Sum()} of its batches, but they are not the {trained} "
            + $"that it had trained on in this epoch. If the stream cannot replay, as a queue cannot, set {nameof(data.IsLive)}; if its "
            + $"batches are randomly augmented, and batch i goes to rank i % world size, set {nameof(data.IsRoundRobin)}";
        if (State.Checkpoints.Options is { } options) options.Warn(warning);
        else strategy.LoopCheck.Warn(warning);
    }

    /// <summary>
    /// Skips the batches of this epoch that were trained before the fit started, and checks that they are the same batches as then. If they
    /// are not, it warns, or throws if a new world size may be the cause. Collective.
    /// </summary>
    private void SkipTrained(BatchReader<TBatch> reader, CancellationToken cancellationToken)
    {
        TrainingPosition position = State.Position;
        if (position.Step == 0 || data.IsLive) return;
        if (State.StreamCursor is not { } saved || saved.TotalSteps != position.TotalSteps)
        {
            SkipWithoutCursor(reader, position, cancellationToken);
            return;
        }

        (long skipped, uint checksum) = (0, 0);
        for (long due = saved.BatchesOf(strategy.Rank, strategy.WorldSize); skipped < due; skipped++)
        {
            if (ReadBatches(reader, 1, cancellationToken) is not [var batch] single) break;
            checksum += batch.Checksum;
            Release(single);
        }

        ReadCounts counts = AllReduceReadCounts(skipped, 0, checksum, cancellationToken);
        cursor = cursor.After(counts.Batches, counts.Checksum);
        // IsRoundRobin declares that batch i goes to rank i % world size. Such batches may be randomly augmented, so only their number is
        // compared.
        bool isSame = data.IsRoundRobin ? cursor.Batches.Sum() == saved.Batches.Sum() : cursor.Checksum == saved.Checksum;
        if (counts.IsCancelled || isSame) return;
        if (data.IsRoundRobin || saved.Batches.Length == strategy.WorldSize)
        {
            WarnOfChangedStream(saved.Batches.Sum());
            return;
        }

        throw new InvalidDataException(
            $"cannot resume the stream on {Plural.Count(strategy.WorldSize, "rank")}: "
            + $"its first {saved.Batches.Sum()} batches are not those that {Plural.Count(saved.Batches.Length, "rank")} trained on in this "
            + $"epoch, so batches would be repeated or skipped. Resume with {Plural.Count(saved.Batches.Length, "rank")}, "
            + "or give batch i to rank i % world size; if the stream does so and its batches are randomly augmented, "
            + $"set {nameof(data.IsRoundRobin)}. If it cannot replay, set {nameof(data.IsLive)}");
    }

    /// <summary>
    /// Skips batches by the position alone, for checkpoints without a cursor and for positions that a program has set.
    /// </summary>
    private void SkipWithoutCursor(BatchReader<TBatch> reader, TrainingPosition position, CancellationToken cancellationToken)
    {
        // Counting samples works even if the steps had other sizes. Repeated streams restart only between steps, so they count steps.
        bool bySamples = position.Samples > 0 && data.Ends != UnevenEnds.Repeat;
        for (long remaining = bySamples ? position.Samples : position.Step; remaining > 0;)
        {
            List<ReadBatch<TBatch>> local = ReadBatches(reader, bySamples ? 1 : trainer.GradientAccumulation, cancellationToken);
            ReadCounts counts = AllReduceReadCounts(local, cancellationToken);
            bool isOver = counts.IsOver || counts.IsCancelled;
            if (!isOver && bySamples && counts.Samples.Sum() > remaining)
            {
                // Only the batches of the lowest ranks were trained in this round. The other ranks put their batch back.
                if (counts.Samples.Take(strategy.Rank).Sum() >= remaining && local is [var untrained])
                {
                    reader.PutBack(untrained);
                    local.Clear();
                }

                counts = AllReduceReadCounts(local.Count, remaining, ChecksumOf(local), cancellationToken);
            }

            cursor = cursor.After(counts.Batches, counts.Checksum);
            Release(local);
            if (isOver) return;
            remaining -= bySamples ? counts.Samples.Sum() : 1;
        }
    }

    /// <summary>
    /// Reads up to <paramref name="count"/> batches. With <see cref="UnevenEnds.Repeat"/>, a stream that has ended starts again.
    /// </summary>
    private List<ReadBatch<TBatch>> ReadBatches(BatchReader<TBatch> reader, int count, CancellationToken cancellationToken)
    {
        List<ReadBatch<TBatch>> batches = reader.Take(count);
        hasLocalStreamEnded |= batches.Count == 0;
        if (batches.Count > 0 || data.Ends != UnevenEnds.Repeat || cancellationToken.IsCancellationRequested) return batches;
        reader.Restart();
        return reader.Take(count);
    }

    private ReadCounts AllReduceReadCounts(List<ReadBatch<TBatch>> local, CancellationToken cancellationToken) =>
        AllReduceReadCounts(local.Count, local.Sum(static batch => batch.Size), ChecksumOf(local), cancellationToken);

    private ReadCounts AllReduceReadCounts(long batches, long samples, uint checksum, CancellationToken cancellationToken)
    {
        // The slots: the numbers of processes in all, with an ended stream and with a cancellation, and the sum of the checksums. Then come
        // each rank's number of batches, and each rank's number of samples.
        const int Processes = 0, Ended = 1, Cancelled = 2, Checksum = 3, FirstBatches = 4;
        int ranks = strategy.WorldSize;
        int firstSamples = FirstBatches + ranks;
        var sums = new double[firstSamples + ranks];
        ReadOnlySpan<double> scalars = [1, hasLocalStreamEnded ? 1 : 0, cancellationToken.IsCancellationRequested ? 1 : 0, checksum];
        scalars.CopyTo(sums);
        sums[FirstBatches + strategy.Rank] = batches;
        sums[firstSamples + strategy.Rank] = samples;
        strategy.Sum(sums);

        // With model parallelism, all processes of one model replica have read the same batches, which must count only once.
        double processesPerRank = sums[Processes] / ranks;
        long[] totals = Array.ConvertAll(sums, sum => (long)(sum / processesPerRank));
        return new ReadCounts(
            totals[FirstBatches..firstSamples], totals[firstSamples..], unchecked((uint)totals[Checksum]),
            IsOver: data.Ends == UnevenEnds.Drop ? sums[Ended] > 0 : totals[Ended] == ranks, IsCancelled: sums[Cancelled] > 0);
    }

    private static uint ChecksumOf(List<ReadBatch<TBatch>> batches) => batches.Aggregate(0u, static (sum, batch) => sum + batch.Checksum);

    /// <summary>Moves used batches to the list of recent batches, and disposes the oldest batches of that list.</summary>
    private void Release(List<ReadBatch<TBatch>> batches)
    {
        recent.AddRange(batches);
        batches.Clear();
        TrimRecent(maxRecent);
    }

    private void TrimRecent(int count)
    {
        while (recent.Count > count)
        {
            recent[0].Dispose();
            recent.RemoveAt(0);
        }
    }

    /// <summary>The batches and samples that each rank has read since the last all-reduce. The arrays are indexed by rank.</summary>
    private readonly record struct ReadCounts(long[] Batches, long[] Samples, uint Checksum, bool IsOver, bool IsCancelled);
}
