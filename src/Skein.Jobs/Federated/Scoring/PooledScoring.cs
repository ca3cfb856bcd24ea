using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Data.Prediction;
using Skein.Data.Prediction.Explaining;
using Skein.Data.Preprocessing;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Results;
using Skein.Training.Data;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>One site's encoded rows. It does not own them.</summary>
/// <param name="Train">The rows that fit the model.</param>
/// <param name="Validation">The rows that choose the round and the threshold; null for none.</param>
/// <param name="Test">The rows behind the reported score; null for none.</param>
internal sealed record SiteRows(InMemoryDataset Train, InMemoryDataset? Validation, InMemoryDataset? Test)
{
    /// <summary>The group or period of each test row, as in <see cref="MetricIntervals"/>; null for independent rows.</summary>
    public byte[]? TestBlocks { get; init; }

    /// <inheritdoc cref="SiteSplit.SeenTests"/>
    public bool[]? SeenTests { get; init; }

    /// <inheritdoc cref="DeviceData.MayLeak"/>
    public bool MayLeak { get; init; }

    /// <summary>The groups that the training counts.</summary>
    public RowGroups Groups { get; init; } = RowGroups.None;
}

/// <summary>The sums of a classifier or a regression model, or the calibration of an anomaly detector.</summary>
/// <remarks>
/// AUC and average precision come from histograms of 1,024 bins, or down to 128 with many classes. Masked sums take about 0.6 MB per site
/// for two classes. With <c>fedbuff</c>, the score waits up to <c>--round-time</c> for sites that are still training after the last round.
/// <para>
/// The other metrics are exact, and the intervals come from a jackknife over blocks of rows. A column that is constant within each site
/// gets no importance. An anomaly detector has no pooled score. With secure aggregation, there is none if fewer than three sites, or fewer
/// than <c>--min-clients</c>, send sums. Edge devices and sites with a daily traffic limit do not send these sums, and a note names them.
/// They still get the threshold.
/// </para>
/// </remarks>
internal sealed class PooledScoring : SiteScoring
{
    /// <summary>The confusion matrices of more classes would make the second sum too long.</summary>
    public const int MaxClasses = 1000;

    private const int Loss = 0, ImportanceRows = 1, ImportanceWeight = 2, FirstColumn = 3;

    private readonly SchemaFederation task;
    private readonly ModelDescription agreed;
    private readonly TargetSums sums;
    private readonly string[] columns;

    public PooledScoring(SchemaFederation task, ModelDescription agreed) : base(task.MinimumGroups)
    {
        (this.task, this.agreed) = (task, agreed);
        sums = TargetSums.Of(agreed.ReadTarget()) with { MinimumGroups = task.MinimumGroups };
        columns = agreed.PreprocessingKind == TablePreprocessor.Kind
            ? [.. TablePreprocessor.FromJson(agreed.Preprocessing!).Columns.Select(static column => column.Name)]
            : [];
    }

    public override int CalibrationLength => task.Calibration?.Names.Count ?? sums.CalibrationLength;

    /// <summary>Zero if the model has no target, or more than <see cref="MaxClasses"/>.</summary>
    public override int ScoreLength => task.Calibration is null && sums.Target.Width <= MaxClasses ? LeakingSites + 1 : 0;

    // The index of the number of sites whose split may leak. It comes last, because the sums that earlier releases stored end before it.
    private int LeakingSites => HeaderLength + sums.ScoreLength;

    private int HeaderLength => (FirstColumn + columns.Length) * RealSum.Length;

    /// <summary>
    /// Returns the block of each test row. A site with few rows or groups cannot fill all blocks, so their order follows from its rows,
    /// which nobody else knows. In a public order, the last blocks would be the largest site's own.
    /// </summary>
    public static int[] AssignBlocks(InMemoryDataset test, byte[]? units, int blocks)
    {
        int[] order = [.. Enumerable.Range(0, blocks)];
        new SplitMix64(test.Fingerprint()!.Value, stream: 0).Shuffle(order.AsSpan());
        return [.. Enumerable.Range(0, test.Count).Select(row => order[(units?[row] ?? ValidationSplit.Mix((ulong)row)) % (ulong)blocks])];
    }

    public override long[] CountCalibration(nn.Module<Tensor, Tensor> model, SiteRows rows, bool withTrainingRows)
    {
        if (task.Calibration is { } own)
        {
            IReadOnlyDictionary<string, double>? named =
                rows.Validation is null ? null : own.Count(model, rows.Validation, rows.Groups.Validation);
            return [.. own.Names.Select(name => (long)(named?.GetValueOrDefault(name) ?? 0))];
        }

        var counts = new long[CalibrationLength];
        sums.AddCalibration(counts, rows, (some, add) => Predict(model, some, add));
        if (withTrainingRows) sums.AddTrainingRows(counts, rows, (some, add) => Predict(model, some, add));
        return counts;
    }

    public override bool NeedsTrainingRows(long[] total) => task.Calibration is null && sums.NeedsTrainingRows(total);

    public override double[] Calibrate(long[] total) => task.Calibration is null ? sums.Calibrate(total) : [];

    public override void ReportFewGroups(long[] calibration)
    {
        if (calibration is []) return;
        if (task.Calibration is null && sums is NumberSums && Calibrate(calibration) is [_, _, _])
        {
            NoticeLog.Raise(NoticeCode.FewHeldOut,
                $"the validation rows have fewer groups than the schema's min_count of {MinimumGroups}, so the model has no intervals: "
                + "add rows of other groups");
        }

        if (sums is ClassSums classes) ReportRareClasses(classes.FindRareClasses(calibration));
    }

    public override ModelDescription Describe(double[] settings) => sums.With(settings) switch
    {
        NumberSums { Intervals: { } intervals } when columns.Length > 0 => agreed with { IntervalCalibration = intervals },
        { Target: var target } when target != sums.Target => agreed.WithTarget(target),
        _ => agreed,
    };

    public override ModelDescription DescribeFrom(long[] total) => task.Calibration is { } own
        ? own.Apply(agreed, [own.Names.Zip(total, static (name, rows) => (name, (double)rows)).ToDictionary()], MinimumGroups)
        : Describe(Calibrate(total));

    public override long[] CountScore(nn.Module<Tensor, Tensor> model, SiteRows rows, double[] settings)
    {
        var counts = new long[ScoreLength];
        if (rows.Test is not { Count: > 0 } test || counts.Length == 0) return counts;
        TargetSums calibrated = sums.With(settings);
        int[] blocks = AssignBlocks(test, rows.TestBlocks, sums.Blocks);
        var scored = new (float, double)[test.Count];
        double loss = Predict(model, test, (row, prediction, truth) =>
        {
            calibrated.AddTest(counts.AsSpan(HeaderLength), blocks[row], prediction, truth);
            scored[row] = (prediction[0], truth);
        });
        calibrated.AddCharts(counts.AsSpan(HeaderLength), scored, rows.Groups.Test);
        RealSum.Add(counts, Loss, loss * test.Count);
        counts[LeakingSites] = rows.MayLeak ? 1 : 0;
        if (HeldOutImportance.Of(task.ContextOf(agreed, model, rows)) is not { } importance) return counts;
        RealSum.Add(counts, ImportanceRows, importance.Rows);
        RealSum.Add(counts, ImportanceWeight, test.Count);
        foreach ((string name, double gain) in importance.Columns)
        {
            RealSum.Add(counts, FirstColumn + Array.IndexOf(columns, name), gain * test.Count);
        }

        return counts;
    }

    public override TrainSummary AddTo(TrainSummary summary, double[] settings, long[] total)
    {
        if (total.Length == 0) return summary;
        TargetSums calibrated = sums.With(settings);
        long[][] blocks = [.. total.Skip(HeaderLength).Chunk(sums.BlockLength).Take(sums.Blocks).Where(static one => one.Max() > 0)];
        long[] all = new long[sums.BlockLength], rest = new long[sums.BlockLength];
        foreach (long[] block in blocks) TensorPrimitives.Add<long>(all, block, all);
        Evaluation evaluation = calibrated.Evaluate(all);
        if (evaluation.Rows <= 0) return summary;
        double weight = RealSum.Read(total, ImportanceWeight);
        var gains = columns.Select((name, column) => new ColumnImportance(name, RealSum.Read(total, FirstColumn + column) / weight));
        PairedMetrics[] withoutEach = Array.ConvertAll(blocks, Without);
        long rarest = evaluation.RowsByClass().Values.DefaultIfEmpty().Min();
        var score = new TaskScore(evaluation)
        {
            Loss = RealSum.Read(total, Loss) / evaluation.Rows,
            Intervals = MetricIntervals.Around(
                evaluation.Metrics(), Array.ConvertAll(withoutEach, static one => one.Model), evaluation.Rows, rarest),
            Doubts = [.. TargetScore.Scarcity(evaluation, "add rows").Select(static text => new Notice(NoticeCode.FewHeldOut, text))],
            Importance = weight <= 0 ? null : new(
                sums.Target.IsClassification ? PermutationImportance.LogLoss : PermutationImportance.Rmse,
                (int)RealSum.Read(total, ImportanceRows), [.. gains.OrderByDescending(static column => column.Importance)]),
        };
        score.Comparison = score.Comparison?.WithJackknife(new(withoutEach, evaluation.Rows) { RowsOfRarestClass = rarest });
        ResidualCharts? residuals = (calibrated as NumberSums)?.Residuals(total.AsSpan(HeaderLength..LeakingSites));
        summary = summary.With(score) with { TestResiduals = residuals };
        return total.ElementAtOrDefault(LeakingSites) is > 0 and var sites ? ReportLeak(summary, sites) : summary;

        PairedMetrics Without(long[] block)
        {
            TensorPrimitives.Subtract<long>(all, block, rest);
            Evaluation others = calibrated.Evaluate(rest);
            return new(others.Metrics(), others.BaselineMetrics(), others.Rows);
        }
    }

    public override long[] FitScore(long[] counts, int length) => length == LeakingSites ? counts[..length] : counts;

    public override TaskScore Score(nn.Module<Tensor, Tensor> model, SiteRows rows) => task.Score(agreed, model, rows);

    public override IEnumerable<Notice> CheckModel(nn.Module<Tensor, Tensor> model, SiteRows rows) =>
        ModelChecks.Run(sums.Target, rows, (some, add) => Predict(model, some, add), growsTrees: task.Learner is not null);

    /// <summary>Passes on each row, and returns the mean loss.</summary>
    public double Predict(nn.Module<Tensor, Tensor> model, InMemoryDataset rows, RowAction add)
    {
        var scorer = new BatchScorer(model, ReadingGroup.Alone, task.Loss) { BatchSize = BatchScorer.NetworkBatch };
        int width = sums.Target.Width;
        foreach ((long[] indices, float[] predictions, double[] truth, _) in scorer.Predict(rows, sums.Target))
        {
            for (int row = 0; row < indices.Length; row++) add(indices[row], predictions.AsSpan(row * width, width), truth[row]);
        }

        return scorer.Loss!.Value;
    }

    private static TrainSummary ReportLeak(TrainSummary summary, long sites)
    {
        var leak = new Notice(NoticeCode.SiteLeakage,
            $"at {Plural.Count(sites, "site")}, related or later rows are on both sides of the random split, so the metrics are too good "
            + "for new data: begin a --new-run with --refit, and with the --group-column or --time-column that the site's own "
            + "warning names");
        return Verdict.AbstainOnLeak(summary.With([leak]));
    }
}
