namespace Skein.Collectives.Simulation;

/// <summary>The duration and network traffic of a simulated collective or training step.</summary>
/// <param name="Seconds">The time until the last rank finished.</param>
/// <param name="BytesSent">The most bytes sent by any rank, including within its host.</param>
/// <param name="NetworkBytes">The total bytes sent between hosts.</param>
internal readonly record struct SimulatedRun(double Seconds, long BytesSent, long NetworkBytes);
