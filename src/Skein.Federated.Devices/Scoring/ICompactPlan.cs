namespace Skein.Federated.Devices;

/// <summary>The task's side of a coordinator's compact queries. The coordinator chooses their noise.</summary>
internal interface ICompactPlan
{
    /// <summary>Returns the first query: a calibration for two classes, and otherwise the score.</summary>
    CompactQuery Begin(bool hasNoise);

    /// <summary>Returns the settings for the devices, which are empty if the total says too little, and the query for the score.</summary>
    /// <param name="query">The calibration.</param>
    /// <param name="total">The sum of its answers, with all noise.</param>
    /// <param name="devices">The number of answers.</param>
    (double[] Settings, CompactQuery Score) Calibrate(CompactQuery query, long[] total, int devices);
}
