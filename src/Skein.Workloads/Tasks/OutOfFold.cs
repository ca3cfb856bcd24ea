using System.Runtime.InteropServices;
using Skein.Data.Preprocessing.Plan;

namespace Skein.Workloads.Tasks;

/// <summary>The predictions of cross-validation, which give a run's metrics and threshold.</summary>
/// <remarks>
/// At most 2.1 million values (rows times classes) are scored, but at least 50,000 rows. Beyond that, a sample is scored, with a note.
/// </remarks>
/// <param name="Key">Identifies the options and the data, so that a resumed run can reuse the folds.</param>
/// <param name="Folds">The result of each fold.</param>
internal sealed record OutOfFold(string Key, FoldResult[] Folds)
{
    private const int MaxScores = 1 << 21;

    /// <summary>The folds keep the predictions of one in so many rows.</summary>
    public int Interval { get; init; } = 1;

    /// <summary>The result of the fit of <see cref="TaskOptions.HasRandomFit"/>, or null.</summary>
    public FoldResult? RandomFit { get; init; }

    /// <summary>Returns the <see cref="Interval"/> for a job's data. It bounds what every rank holds and the run stores.</summary>
    public static int IntervalOf(TaskData data) =>
        1 + ((data.Rows - 1) / Math.Max(TablePlan.SmallTableRows, MaxScores / data.Splits!.Target!.Width));

    public TaskScore Score(Target target, bool isByTime, bool crossFitsThreshold = false)
    {
        // After a drift, the mean of all rows would be a baseline that has seen the answers.
        if (Folds is [{ Shares: { } shares } only]) target = target with { Shares = shares, Mean = only.Mean };
        (ScoredBatch[] batches, byte[]? blocks, ReadingGroup alone) = ([.. Batches()], Blocks(isByTime), ReadingGroup.Alone);
        double[] weights = Array.ConvertAll(batches, static batch => batch.Weights?.Sum() ?? batch.Rows.Length);
        IEnumerable<ScoredBatch> decided = crossFitsThreshold ? new CrossFit(blocks, alone).Decide(batches, target, alone) : batches;
        var intervals = new MetricIntervals(target, Folds.Sum(static fold => fold.Rows), blocks) { IsByTime = isByTime };
        return new(ScoredBatch.Evaluate(decided, target, alone, intervals))
        {
            Loss = Folds.Zip(weights, static (fold, weight) => fold.Loss * weight).Sum() / weights.Sum(),
        };
    }

    public Evaluation Measure(Target target) => ScoredBatch.Evaluate(Batches(), target, ReadingGroup.Alone);

    private IEnumerable<ScoredBatch> Batches() => Folds.Select((fold, index) => new ScoredBatch(
        [.. Enumerable.InfiniteSequence<long>(Folds.Take(index).Sum(static earlier => earlier.Rows), 1).Take(fold.Rows)],
        [.. MemoryMarshal.Cast<byte, float>(fold.Predictions)], [.. MemoryMarshal.Cast<byte, double>(fold.Truth)],
        fold.Weights is null ? null : [.. MemoryMarshal.Cast<byte, double>(fold.Weights)]));

    // Each fold numbers its blocks from 0. Those of time are merged with their neighbors, so that they stay long.
    private byte[]? Blocks(bool isByTime)
    {
        if (Folds.Any(static fold => fold.Blocks is null)) return null;
        List<byte> all = [];
        int first = 0;
        foreach (FoldResult fold in Folds)
        {
            all.AddRange(fold.Blocks!.Select(block => first + block)
                .Select(block => (byte)(isByTime ? block / Folds.Length : block % RowKeys.UnitBlocks)));
            first += fold.Blocks!.Max() + 1;
        }

        return [.. all];
    }
}

/// <summary>What the model of one fold predicted for the fold's rows.</summary>
/// <param name="Predictions">The bytes of the float32 probabilities or numbers, row after row.</param>
/// <param name="Truth">The bytes of the float64 targets.</param>
/// <param name="Blocks">The rows' <see cref="RowKeys.Blocks"/>.</param>
/// <param name="Loss">The mean loss.</param>
/// <param name="Length">
/// How long the kept model was trained: a learner's steps, or the share of a network's schedule. Null without early stopping.
/// </param>
internal sealed record FoldResult(byte[] Predictions, byte[] Truth, byte[]? Blocks, double Loss, double? Length)
{
    /// <summary>The importance of a table's columns; only for the last fold, which by time has the most training rows.</summary>
    public ImportanceReport? Importance { get; init; }

    /// <summary>The bytes of the float64 weights; null if they are equal.</summary>
    public byte[]? Weights { get; init; }

    /// <summary>The shares of the classes in the fold's training rows, for its baseline; null unless it is split by time.</summary>
    public IReadOnlyList<double>? Shares { get; init; }

    /// <summary>The prediction of a regression's baseline, from those rows; null for a classifier.</summary>
    public float? Mean { get; init; }

    internal int Rows => Truth.Length / sizeof(double);

    /// <summary>Predicts the rows of a fold. All of the context's peers call it.</summary>
    /// <param name="context">The fold's model and data.</param>
    /// <param name="loss">Their loss, if a trainer has measured it.</param>
    /// <param name="length">See <see cref="Length"/>.</param>
    /// <param name="interval">See <see cref="OutOfFold.Interval"/>.</param>
    public static FoldResult Of(ScoreContext context, double? loss, double? length, int interval)
    {
        (Target target, BatchScorer scorer) = (context.Splits.Target!, TargetScore.ScorerOf(context));
        (ReadingGroup peers, int width, int first) = (context.Peers, target.Width, context.Rows.Owned.First);
        List<(long Row, double Truth, double Weight)> own = [];
        List<float> scores = [];
        foreach ((long[] rows, float[] predicted, double[] actual, double[]? weights) in scorer.Predict(context.Rows, target))
        {
            for (int i = 0; i < rows.Length; i++)
            {
                if (!IsKept(rows[i])) continue;
                own.Add((rows[i], actual[i], weights?[i] ?? 1));
                scores.AddRange(predicted.AsSpan(i * width, width));
            }
        }

        ((long Row, double Truth, double Weight)[] kept, float[] all) = (peers.Concat(own.ToArray()), peers.Concat(scores.ToArray()));
        int[] order = [.. Enumerable.Range(0, kept.Length).OrderBy(at => kept[at].Row)];
        float[] predictions = [.. order.SelectMany(at => new ArraySegment<float>(all, at * width, width))];
        double[] truth = Array.ConvertAll(order, at => kept[at].Truth);
        RowKeys keys = context.Splits.Split!.Of(RowRole.Test);
        byte[]? blocks = keys.Blocks()?.Where((_, row) => IsKept(first + row)).ToArray();
        return new(
            [.. MemoryMarshal.AsBytes(predictions.AsSpan())], [.. MemoryMarshal.AsBytes(truth.AsSpan())],
            blocks is null ? null : context.Rows.OwnersAmong(peers).Concat(blocks), scorer.Loss ?? loss!.Value, length)
        {
            Weights = target.IsWeighted ? [.. MemoryMarshal.AsBytes(Array.ConvertAll(order, at => kept[at].Weight).AsSpan())] : null,
            Shares = keys.Times is null ? null : target.Shares,
            Mean = target.IsClassification ? null : target.Baseline,
            Importance = context.Options.Fold + 1 == context.Options.ScoredFits ? HeldOutImportance.Of(context) : null,
        };

        bool IsKept(long row) => row == 0 || ValidationSplit.Mix((ulong)row) % (ulong)interval == 0;
    }
}
