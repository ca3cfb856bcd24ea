namespace Skein.Jobs.Results.Outcome;

/// <summary>Judges the test samples that repeat training samples, if they were too few for a warning before training.</summary>
internal static class CopiedRows
{
    // A smaller change in a metric, relative to its value, is not worth a warning.
    private const double Tolerance = 0.01;

    /// <summary>Warns if a metric is clearly worse without the copies; otherwise null.</summary>
    public static Notice? WarnOfInflatedScore(PreparedJob job, TrainSummary run)
    {
        if (run is not { TestMetrics: { } all, UnseenTestMetrics: { } unseen }) return null;
        IEnumerable<Notice> earlier = DataReport.NoticesIn(job.Data.Report);
        if (earlier.Any(static notice => notice.Kind is NoticeCode.DuplicateLeakage or NoticeCode.GroupLeakage)) return null;
        if (job.Task.Traits.Metrics.Concat(TaskMetric.Of(run.Task)).FirstOrDefault(IsInflated) is not { Name: var name }) return null;
        return new(NoticeCode.DuplicateLeakage,
            $"the copies of training samples make the test metrics too good: {name} is {all[name]:G4}, but {unseen[name]:G4} without them");

        bool IsInflated(TaskMetric metric)
        {
            double reported = all.GetValueOrDefault(metric.Name, double.NaN);
            double gain = reported - unseen.GetValueOrDefault(metric.Name, double.NaN);
            // Near 0, r2 changes by any factor. It follows from the rmse.
            return metric.Name != "r2" && (metric.Maximizes ? gain : -gain) > Tolerance * Math.Abs(reported);
        }
    }
}
