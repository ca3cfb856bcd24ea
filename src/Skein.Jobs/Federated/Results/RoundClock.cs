using System.Diagnostics;

namespace Skein.Jobs.Federated.Results;

/// <summary>Times a federation over all its attempts, without the pauses between them. It starts when it is created.</summary>
/// <param name="earlier">The seconds at which earlier attempts ended each round. A resumed coordinator reports those rounds again.</param>
internal sealed class RoundClock(double[] earlier)
{
    private const string Field = "elapsed_seconds";

    private readonly Stopwatch attempt = Stopwatch.StartNew();

    public TimeSpan Elapsed => TimeSpan.FromSeconds(earlier.LastOrDefault()) + attempt.Elapsed;

    /// <summary>Reads the seconds at which the rounds in a run's metrics ended; none if the file cannot be read.</summary>
    public static double[] ReadRoundEnds(string run)
    {
        string path = Path.Combine(run, RunFiles.Metrics);
        if (!File.Exists(path)) return [];
        try
        {
            IReadOnlyList<double?> ends = RunReader.ReadMetrics(path, 0, new MetricParser([Field]), static line => line.FindFinite(Field));
            return [.. ends.OfType<double>().Where(static seconds => seconds is >= 0 and < int.MaxValue)];
        }
        catch (Exception error) when (RecordFailure.Matches(error) || error is InvalidDataException)
        {
            // The training does not depend on them.
            return [];
        }
    }

    /// <summary>Returns the time at which a one-based round has ended: in an earlier attempt, or else now.</summary>
    public TimeSpan FindEnd(int round) => round <= earlier.Length ? TimeSpan.FromSeconds(earlier[round - 1]) : Elapsed;
}
