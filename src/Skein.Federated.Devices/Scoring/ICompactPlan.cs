namespace Skein.Federated.Devices.Scoring;

/// <summary>The task's side of a coordinator's compact queries. The coordinator chooses their noise.</summary>
internal interface ICompactPlan
{
    /// <summary>Returns the first query: a calibration for two classes, and otherwise the score.</summary>
    CompactQuery Begin(bool hasNoise);

    /// <summary>Returns what follows from the total of a calibration.</summary>
    /// <param name="query">The calibration.</param>
    /// <param name="total">The sum of its answers, with all noise.</param>
    /// <param name="devices">The number of answers.</param>
    CompactOutcome Calibrate(CompactQuery query, long[] total, int devices);
}

/// <summary>The result of <see cref="ICompactPlan.Calibrate"/>.</summary>
/// <param name="Settings">The settings for the devices; empty if the total says too little.</param>
/// <param name="Calibration">Further settings, which a device appends; may be empty.</param>
/// <param name="Score">The query for the score.</param>
internal sealed record CompactOutcome(double[] Settings, double[] Calibration, CompactQuery Score);
