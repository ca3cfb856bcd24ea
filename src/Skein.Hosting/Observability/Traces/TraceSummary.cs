namespace Skein.Hosting.Observability.Traces;

/// <summary>A breakdown of one rank's traced steps by phase, in seconds per step.</summary>
/// <param name="Rank">The rank's launch-time process number.</param>
/// <param name="Step">The total step time.</param>
/// <param name="Data">Waiting for samples, or reading them.</param>
/// <param name="Forward">Running the model.</param>
/// <param name="Backward">Computing gradients.</param>
/// <param name="Communication">Waiting for other ranks.</param>
/// <param name="Optimizer">Updating parameters.</param>
/// <param name="Checkpoint">Waiting for checkpoints.</param>
/// <param name="Other">All else.</param>
/// <param name="Collectives">The time that collectives were running, including overlap with computation.</param>
/// <param name="BytesReduced">The sizes of their buffers together.</param>
/// <param name="ClockLeast">The lower bound of the first rank's clock minus this rank's, in seconds; null if unknown.</param>
/// <param name="ClockMost">The upper bound of the same offset.</param>
internal sealed record RankSummary(
    int Rank, double Step, double Data, double Forward, double Backward, double Communication, double Optimizer, double Checkpoint,
    double Other, double Collectives, double BytesReduced, double? ClockLeast, double? ClockMost)
{
    /// <summary>The fraction of the collectives' time that overlapped with computation; 0 without collectives.</summary>
    public double Overlap => Collectives > 0 ? Math.Clamp(1 - (Communication / Collectives), 0, 1) : 0;
}

/// <summary>One phase's share of a run's critical path.</summary>
/// <param name="Rank">The rank that does the work; null for communication, which involves all ranks.</param>
/// <param name="Phase">As in <see cref="Finding.Phase"/>.</param>
/// <param name="Share">The fraction of the step time, from 0 to 1.</param>
internal sealed record PathPart(int? Rank, string Phase, double Share);

/// <summary>A module's forward and backward time in seconds per step, averaged over the ranks.</summary>
/// <param name="Name">Its name in the model.</param>
/// <param name="Forward">The forward time, excluding submodules.</param>
/// <param name="Backward">The backward time, including any computation before the next module.</param>
internal sealed record ModuleTime(string Name, double Forward, double Backward);

/// <summary>A breakdown of a run's traced steps by rank, phase and module.</summary>
/// <param name="Steps">The number of steps traced on all ranks.</param>
/// <param name="StepSeconds">The step time in seconds.</param>
/// <param name="Ranks">What each rank did.</param>
/// <param name="CriticalPath">
/// The phases that determine the step time, largest first: in each step, the work of the rank that waited least.
/// </param>
/// <param name="Modules">The modules, slowest first; empty if modules were not traced.</param>
internal sealed record TraceSummary(
    int Steps, double StepSeconds, IReadOnlyList<RankSummary> Ranks, IReadOnlyList<PathPart> CriticalPath,
    IReadOnlyList<ModuleTime> Modules)
{
    private static readonly TraceKind[] Phases =
    [
        TraceKind.Data, TraceKind.Forward, TraceKind.Backward, TraceKind.Communication, TraceKind.Optimizer, TraceKind.Checkpoint,
        TraceKind.Other,
    ];

    /// <summary>Summarizes a run's traces.</summary>
    /// <param name="directory">The run's folder, with <c>rank-N.trace</c>.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">No step was traced on all ranks.</exception>
    public static TraceSummary Of(string directory)
    {
        // Of a rank that was started again, the process that came furthest.
        RankTrace[] traces =
        [
            .. RankTrace.ReadAll(directory).Where(static trace => trace.Events.Count > 0).GroupBy(static trace => trace.Rank)
                .Select(static rank => rank.MaxBy(static trace => trace.Events.Count)!),
        ];
        IReadOnlyList<StepTimes>[] all = [.. traces.Select(StepTimes.Of)];
        long[] common = all.Length == 0
            ? []
            : [.. all.Skip(1).Aggregate(
                all[0].Select(static step => step.Step), static (steps, rank) => steps.Intersect(rank.Select(static step => step.Step)))];
        if (common.Length == 0)
        {
            throw new InvalidDataException(
                $"{directory} has no traced step that all ranks completed: start the run with --trace and a range of steps that it "
                + "reaches");
        }

        StepTimes[][] ranks =
        [
            .. all.Select(rank => rank.Where(step => common.Contains(step.Step)).DistinctBy(static step => step.Step).ToArray()),
        ];
        RankClock[] clocks = RankClock.Of(traces);
        return new TraceSummary(
            common.Length, ranks.Max(static rank => rank.Average(static step => step.Total)),
            [.. traces.Select((trace, rank) => Summarize(trace, ranks[rank], clocks[rank]))], PathOf(traces, ranks), ModulesOf(ranks));
    }

    /// <summary>A phase's name, as <see cref="PathPart.Phase"/> has it.</summary>
    internal static string NameOf(TraceKind phase) => phase.ToString().ToLowerInvariant();

    private static RankSummary Summarize(RankTrace trace, StepTimes[] steps, RankClock clock)
    {
        HashSet<long> numbers = [.. steps.Select(static step => step.Step)];
        TraceEvent[] traced = [.. trace.Events.Where(part => part.Kind == TraceKind.Step && numbers.Contains(part.Number))];
        (long began, long ended) = (traced.Min(static step => step.Began), traced.Max(static step => step.Ended));
        TraceEvent[] calls =
            [.. trace.Events.Where(part => part.Kind == TraceKind.Communication && part.Began >= began && part.Ended <= ended)];
        (double min, double max) = clock.OffsetAt(ended);
        return new RankSummary(
            trace.Rank, steps.Average(static step => step.Total), Mean(TraceKind.Data), Mean(TraceKind.Forward), Mean(TraceKind.Backward),
            Mean(TraceKind.Communication), Mean(TraceKind.Optimizer), Mean(TraceKind.Checkpoint), Mean(TraceKind.Other),
            calls.Sum(static call => call.Seconds) / steps.Length, calls.Sum(static call => (double)call.Bytes) / steps.Length,
            clock.IsKnown ? min / 1e9 : null, clock.IsKnown ? max / 1e9 : null);

        double Mean(TraceKind kind) => steps.Average(step => step[kind]);
    }

    private static IReadOnlyList<PathPart> PathOf(RankTrace[] traces, StepTimes[][] ranks)
    {
        var parts = new Dictionary<(int? Rank, TraceKind Phase), double>();
        for (int step = 0; step < ranks[0].Length; step++)
        {
            int slowest = Enumerable.Range(0, ranks.Length).MinBy(rank => ranks[rank][step][TraceKind.Communication]);
            foreach (TraceKind phase in Phases)
            {
                int? rank = phase == TraceKind.Communication ? null : traces[slowest].Rank;
                parts[(rank, phase)] = parts.GetValueOrDefault((rank, phase)) + ranks[slowest][step][phase];
            }
        }

        double total = parts.Values.Sum();
        return
        [
            .. parts.Select(part => new PathPart(part.Key.Rank, NameOf(part.Key.Phase), part.Value / total))
                .Where(static part => part.Share >= 0.01).OrderByDescending(static part => part.Share),
        ];
    }

    private static IReadOnlyList<ModuleTime> ModulesOf(StepTimes[][] ranks)
    {
        StepTimes[] looked = [.. ranks.SelectMany(static steps => steps).Where(static step => step.Modules.Count > 0)];
        return
        [
            .. looked.SelectMany(static step => step.Modules).GroupBy(static part => part.Key.Module)
                .Select(module => new ModuleTime(module.Key, Mean(module, TraceKind.Forward), Mean(module, TraceKind.Backward)))
                .OrderByDescending(static module => module.Forward + module.Backward),
        ];

        double Mean(IEnumerable<KeyValuePair<(string Module, TraceKind Pass), double>> module, TraceKind pass) =>
            module.Where(part => part.Key.Pass == pass).Sum(static part => part.Value) / looked.Length;
    }
}
