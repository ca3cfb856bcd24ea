namespace Skein.Hosting.Observability.Traces;

/// <summary>The change in the duration of a phase or module between two runs.</summary>
/// <param name="What">A phase, or a module with its pass.</param>
/// <param name="Rank">The rank, or null for the mean over all ranks, as for modules and whole steps.</param>
/// <param name="Before">Seconds per step in the first run.</param>
/// <param name="After">Seconds per step in the second run.</param>
internal sealed record TraceChange(string What, int? Rank, double Before, double After)
{
    // Less is noise.
    private const double MinShare = 0.02;

    /// <summary>Compares two traced runs. The whole step comes first, followed by the largest changes.</summary>
    /// <param name="before">The first run's traces.</param>
    /// <param name="after">The second's.</param>
    public static IReadOnlyList<TraceChange> Between(TraceSummary before, TraceSummary after)
    {
        double min = MinShare * Math.Max(before.StepSeconds, after.StepSeconds);
        Dictionary<(string, int?), double> first = Parts(before), second = Parts(after);
        return
        [
            new TraceChange("step", null, before.StepSeconds, after.StepSeconds),
            .. first.Keys.Union(second.Keys)
                .Select(part => new TraceChange(part.Item1, part.Item2, first.GetValueOrDefault(part), second.GetValueOrDefault(part)))
                .Where(change => Math.Abs(change.After - change.Before) >= min)
                .OrderByDescending(static change => Math.Abs(change.After - change.Before)),
        ];
    }

    private static Dictionary<(string, int?), double> Parts(TraceSummary run) => run.Ranks
        .SelectMany(static rank => ((string, double)[])
        [
            ("data", rank.Data), ("forward", rank.Forward), ("backward", rank.Backward), ("communication", rank.Communication),
            ("optimizer", rank.Optimizer), ("checkpoint", rank.Checkpoint), ("other", rank.Other),
        ], static (rank, phase) => ((phase.Item1, (int?)rank.Rank), phase.Item2))
        .Concat(run.Modules.SelectMany(static module => ((string, double)[])
        [
            ($"{module.Name} forward", module.Forward), ($"{module.Name} backward", module.Backward),
        ], static (_, pass) => ((pass.Item1, (int?)null), pass.Item2)))
        .ToDictionary(static part => part.Item1, static part => part.Item2);
}
