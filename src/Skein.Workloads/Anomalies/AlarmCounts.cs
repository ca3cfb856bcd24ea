namespace Skein.Workloads.Anomalies;

/// <summary>Measures a detector's scores against the truth, in bounded memory. Not thread-safe.</summary>
/// <param name="threshold">The score from which a row raises an alarm.</param>
internal sealed class AlarmCounts(float threshold)
{
    public const string FalseAlarmRate = "false_alarm_rate";

    private readonly ScoreCurve curve = new(1 << 18);
    private long anomalies, found, falseAlarms;

    public long Rows { get; private set; }

    public void Add(float score, bool isAnomaly = false)
    {
        Rows++;
        curve.Add(score, isAnomaly, 1);
        if (isAnomaly) anomalies++;
        if (score >= threshold && isAnomaly) found++;
        else if (score >= threshold) falseAlarms++;
    }

    /// <summary>Adds the rows of the other ranks. Collective.</summary>
    public void Merge(ReadingGroup peers)
    {
        long[] sums = [Rows, anomalies, found, falseAlarms];
        peers.Sum(sums);
        (Rows, anomalies, found, falseAlarms) = (sums[0], sums[1], sums[2], sums[3]);
        curve.Merge(peers);
    }

    /// <summary>Returns the metrics that the rows define.</summary>
    public OrderedDictionary<string, double> Metrics()
    {
        var metrics = new OrderedDictionary<string, double>();
        if (curve.IsDefined) (metrics["auc"], metrics["average_precision"]) = curve.Areas();
        if (anomalies > 0)
        {
            metrics["f1"] = 2.0 * found / (anomalies + found + falseAlarms);
            metrics["precision"] = (double)found / Math.Max(1, found + falseAlarms);
            metrics["recall"] = (double)found / anomalies;
        }

        if (Rows > anomalies) metrics[FalseAlarmRate] = (double)falseAlarms / (Rows - anomalies);
        return metrics;
    }
}
