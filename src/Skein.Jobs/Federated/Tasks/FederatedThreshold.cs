using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Anomalies;

namespace Skein.Jobs;

/// <summary>
/// Sets the threshold of a federation's anomaly detector. Each device holds out rows, and sets that of its own copy from their scores. The
/// coordinator adds up the devices' histograms, which they send only in a run without differential privacy and secure aggregation.
/// </summary>
internal static class FederatedThreshold
{
    /// <summary>Returns the description of a device's copy of the final model.</summary>
    public static ModelDescription OfDevice(ModelDescription agreed, ScoreHistogram own)
    {
        ModelDescription description = Calibration.Apply(agreed, own);
        NoticeLog.Raise(NoticeCode.DeviceThreshold,
            $"the threshold of this copy, {AnomalySettings.ThresholdOf(description):G4}, comes from {own.Rows:N0} of this device's "
            + "rows, and no privacy guarantee covers it");
        foreach (Notice warning in Calibration.Check(description, own.Rows)) NoticeLog.Raise(warning);
        return description;
    }

    /// <summary>Returns the description of the coordinator's model, and warns about its threshold.</summary>
    /// <param name="agreed">The description that the devices received.</param>
    /// <param name="reports">Their reports on the final model; none under differential privacy.</param>
    public static ModelDescription OfCoordinator(ModelDescription agreed, IEnumerable<EvaluationReport> reports)
    {
        var pooled = new ScoreHistogram();
        foreach (EvaluationReport report in reports) pooled.Add(report.Metrics);
        var assumed = new Notice(NoticeCode.AssumedThreshold,
            "no device has reported its scores, as is intended with differential privacy or secure aggregation, so this model's threshold "
            + "assumes Gaussian data: use a device's copy, whose threshold comes from its own rows");
        foreach (Notice warning in pooled.Rows > 0 ? Calibration.Check(agreed, pooled.Rows) : [assumed]) NoticeLog.Raise(warning);
        return Calibration.Apply(agreed, pooled);
    }
}
