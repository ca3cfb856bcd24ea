using Skein.Collectives.Recording;

namespace Skein.Hosting.Observability;

/// <summary>The work that the traced steps of a rank went to, in seconds a step.</summary>
/// <param name="Rank">The number that its process was started with.</param>
/// <param name="Step">All of it.</param>
/// <param name="Data">Waiting for samples, or reading them.</param>
/// <param name="Forward">Running the model.</param>
/// <param name="Backward">Computing gradients.</param>
/// <param name="Communication">Waiting for other ranks.</param>
/// <param name="Optimizer">Updating parameters.</param>
/// <param name="Checkpoint">Waiting for checkpoints.</param>
/// <param name="Other">All else.</param>
/// <param name="Collectives">How long collectives were under way, beside the computation too.</param>
/// <param name="BytesReduced">The sizes of their buffers together.</param>
/// <param name="ClockLeast">How much later it is by the first rank's clock, in seconds at least; null where nothing is known.</param>
/// <param name="ClockMost">And at most.</param>
public sealed record RankSummary(
    int Rank, double Step, double Data, double Forward, double Backward, double Communication, double Optimizer, double Checkpoint,
    double Other, double Collectives, double BytesReduced, double? ClockLeast, double? ClockMost)
{
    /// <summary>The part of the collectives' time that cost nothing, since the rank computed meanwhile; 0 where there was none.</summary>
    public double Overlap => Collectives > 0 ? Math.Clamp(1 - (Communication / Collectives), 0, 1) : 0;
}

/// <summary>A part of what the run's time depends on.</summary>
/// <param name="Rank">Whose work it is; null for communication, which is of all.</param>
/// <param name="Phase">As in <see cref="Finding.Phase"/>.</param>
/// <param name="Share">Of the time, from 0 to 1.</param>
public sealed record PathPart(int? Rank, string Phase, double Share);

/// <summary>The time that a module takes, in seconds a step, as a mean over the ranks.</summary>
/// <param name="Name">Its name in the model.</param>
/// <param name="Forward">Without the modules in it.</param>
/// <param name="Backward">With what the program computes before the next module.</param>
public sealed record ModuleTime(string Name, double Forward, double Backward);

/// <summary>The work that the traced steps of a run went to.</summary>
/// <param name="Steps">How many of them all ranks have.</param>
/// <param name="StepSeconds">How long one takes.</param>
/// <param name="Ranks">What each rank did.</param>
/// <param name="CriticalPath">
/// What decides how long a step takes, most first: the work of the rank that has waited least for others, step by step.
/// </param>
/// <param name="Modules">Those that take the most first; none where the program's model is not followed.</param>
public sealed record TraceSummary(
    int Steps, double StepSeconds, IReadOnlyList<RankSummary> Ranks, IReadOnlyList<PathPart> CriticalPath,
    IReadOnlyList<ModuleTime> Modules)
{
    private static readonly TraceKind[] Phases =
    [
        TraceKind.Data, TraceKind.Forward, TraceKind.Backward, TraceKind.Communication, TraceKind.Optimizer, TraceKind.Checkpoint,
        TraceKind.Other,
    ];

    /// <summary>Sums up a run's traces.</summary>
    /// <param name="directory">The run's folder, with <c>rank-N.trace</c>.</param>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">No rank has left a trace with steps that all have made.</exception>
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
        (double least, double most) = clock.OffsetAt(ended);
        return new RankSummary(
            trace.Rank, steps.Average(static step => step.Total), Mean(TraceKind.Data), Mean(TraceKind.Forward), Mean(TraceKind.Backward),
            Mean(TraceKind.Communication), Mean(TraceKind.Optimizer), Mean(TraceKind.Checkpoint), Mean(TraceKind.Other),
            calls.Sum(static call => call.Seconds) / steps.Length, calls.Sum(static call => (double)call.Bytes) / steps.Length,
            clock.IsKnown ? least / 1e9 : null, clock.IsKnown ? most / 1e9 : null);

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
