using Skein.Data.Prediction;
using Skein.Training.Data;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Federated.Scoring;

/// <summary>
/// Pools the sums that a task supplies. The first vector has the training groups of each class, which a site counts only up to
/// <c>min_count</c>, and then any counts for a threshold. The second has the number of test rows, and then the task's sums.
/// </summary>
internal sealed class TaskScoring(SchemaFederation task, FederatedScore sums, ModelDescription agreed) : SiteScoring(task.MinimumGroups)
{
    public override int CalibrationLength => Math.Max(1, agreed.Labels.Count) + (sums.Threshold?.Length ?? 0);

    public override int ScoreLength => FirstReal + ((sums.Length - sums.Counts) * RealSum.Length);

    private int FirstReal => 1 + sums.Counts;

    public override long[] CountCalibration(nn.Module<Tensor, Tensor> model, SiteRows rows, bool withTrainingRows)
    {
        var counts = new long[CalibrationLength];
        var found = sums.ListClasses(rows.Train).DistinctBy(one => (one.Class, rows.Groups.Train?[one.Row] ?? one.Row));
        foreach ((int label, int count) in found.CountBy(static one => one.Class)) counts[label] = Math.Min(count, MinimumGroups);
        AddThresholdCounts(rows.Validation);
        if (withTrainingRows) AddThresholdCounts(rows.Train);
        return counts;

        void AddThresholdCounts(InMemoryDataset? counted)
        {
            if (counted is null || sums.Threshold is null) return;
            double[] values = sums.Threshold.Count(task.ContextOf(agreed, model, new(rows.Train, Validation: null, counted)));
            foreach ((int index, double value) in values.Index()) counts[agreed.Labels.Count + index] += (long)value;
        }
    }

    public override bool NeedsTrainingRows(long[] total) => total is not [] && sums.Threshold?.AreTooFew(SkipGroups(total)) == true;

    public override double[] Calibrate(long[] total) =>
        total is [] || sums.Threshold is null ? [] : [sums.Threshold.Choose(SkipGroups(total))];

    public override void ReportFewGroups(long[] calibration) => ReportRareClasses(
        [.. from label in agreed.Labels.Zip(calibration) where label.Second > 0 && label.Second < MinimumGroups select label.First]);

    public override ModelDescription Describe(double[] settings) =>
        settings is [var threshold] && sums.Threshold is not null ? sums.Threshold.Apply(agreed, (float)threshold) : agreed;

    public override long[] CountScore(nn.Module<Tensor, Tensor> model, SiteRows rows, double[] settings)
    {
        var counts = new long[ScoreLength];
        if (rows.Test is null) return counts;
        counts[0] = rows.Test.Count;
        double[] values = sums.Sum(task.ContextOf(agreed, model, rows));
        for (int index = 0; index < sums.Counts; index++) counts[1 + index] = (long)values[index];
        foreach ((int index, double value) in values.Skip(sums.Counts).Index()) RealSum.Add(counts.AsSpan(FirstReal), index, value);
        return counts;
    }

    public override TrainSummary AddTo(TrainSummary summary, double[] settings, long[] total) =>
        total is [> 0, ..] ? summary.With(Finish(total, settings)) : summary;

    public override TaskScore Score(nn.Module<Tensor, Tensor> model, SiteRows rows) => task.Score(agreed, model, rows);

    public override IEnumerable<Notice> CheckModel(nn.Module<Tensor, Tensor> model, SiteRows rows)
    {
        if (rows.Test is null) yield break;
        TaskScore score = task.Score(agreed, model, rows);
        (string metric, bool maximizes) = TaskRegistry.Of(agreed).Traits.Metrics[0];
        double? gain = score.Metrics[metric] - score.BaselineMetrics?[metric];
        bool isWorse = maximizes ? gain < 0 : gain > 0;
        if (!isWorse) yield break;
        yield return new(NoticeCode.SiteDifference,
            $"the shared model's {metric} on this site's {score.Unit} is worse than that of {score.Baseline}: unless the training was "
            + "too short, check that the site codes its classes as the schema does");
    }

    /// <summary>Returns the score of a second vector that has rows.</summary>
    public TaskScore Finish(long[] total, params double[] settings)
    {
        var reals = Enumerable.Range(0, sums.Length - sums.Counts).Select(index => RealSum.Read(total.AsSpan(FirstReal), index));
        return sums.Finish(Describe(settings), total[0], [.. total[1..FirstReal], .. reals]);
    }

    private double[] SkipGroups(long[] calibration) => [.. calibration.Skip(agreed.Labels.Count)];
}
