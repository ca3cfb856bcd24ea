namespace Skein.Hosting.Observability;

/// <summary>A snapshot of one rank's recent performance, read from its latest step metrics. Immutable.</summary>
internal sealed class RankState
{
    private RankState() { }

    /// <summary>The rank's launch-time process number.</summary>
    public int Rank { get; private init; }

    /// <summary>The rank's latest step.</summary>
    public long Step { get; private init; }

    /// <summary>The recent step time, in seconds.</summary>
    public double StepSeconds { get; private init; }

    /// <summary>
    /// The fraction of the step time, from 0 to 1, spent in each phase: <c>data</c>, <c>forward</c>, <c>backward</c>, <c>communication</c>,
    /// <c>optimizer</c> and <c>checkpoint</c>.
    /// </summary>
    public IReadOnlyDictionary<string, double> Phases { get; private init; } = new Dictionary<string, double>();

    /// <summary>The rank's CPU usage, in cores.</summary>
    public double Cores { get; private init; }

    /// <summary>The rank's resident memory, in bytes.</summary>
    public long MemoryBytes { get; private init; }

    /// <summary>The time since the rank's last step ended.</summary>
    public TimeSpan Silence { get; private init; }

    /// <summary>The recent step time without waits for other ranks, in seconds.</summary>
    internal double WorkSeconds => StepSeconds * (1 - Phases["communication"]);

    /// <summary>The phases of a step in their order, and what a line has of them.</summary>
    internal static readonly (string Name, Func<StepLine, double> Seconds)[] PhasesOfStep =
    [
        ("data", static line => line.DataSeconds), ("forward", static line => line.ForwardSeconds),
        ("backward", static line => line.BackwardSeconds), ("communication", static line => line.CommunicationSeconds),
        ("optimizer", static line => line.OptimizerSeconds), ("checkpoint", static line => line.CheckpointSeconds),
    ];

    /// <summary>Reads the latest state of every rank of a run.</summary>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    public static IReadOnlyList<RankState> ReadAll(string directory) =>
        [.. RunReader.MetricFiles(directory).Select(static file => Read(file.Key, file.Value)).OfType<RankState>()];

    private static RankState? Read(int rank, string path)
    {
        IReadOnlyList<StepLine> lines = RunReader.ReadLastSteps(path);
        if (lines.Count == 0 || lines[^1].Step is not { } step) return null;
        double seconds = Math.Max(Total(static line => line.StepSeconds), 1e-9);
        return new RankState
        {
            Rank = rank,
            Step = step,
            StepSeconds = seconds / lines.Sum(static line => (double)line.Steps),
            Phases = PhasesOfStep.ToDictionary(static phase => phase.Name, phase => Total(phase.Seconds) / seconds),
            Cores = Total(static line => line.CpuSeconds) / seconds,
            MemoryBytes = lines[^1].RssBytes,
            Silence = TimeProvider.System.GetUtcNow() - File.GetLastWriteTimeUtc(path),
        };

        double Total(Func<StepLine, double> perStep) => lines.Sum(line => perStep(line) * line.Steps);
    }
}
