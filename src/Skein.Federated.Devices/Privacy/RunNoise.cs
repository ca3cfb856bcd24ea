namespace Skein.Federated.Devices.Privacy;

/// <summary>The noise multipliers of a private run.</summary>
/// <param name="Training">That of the rounds.</param>
/// <param name="Statistics">That of the column statistics; null if the run has none.</param>
/// <param name="Score">That of one release that costs as much as all sums of the score; null if the run has none.</param>
internal sealed record RunNoise(double Training, double? Statistics, double? Score);
