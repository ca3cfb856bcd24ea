namespace Skein.Hosting.Observability.Traces;

/// <summary>
/// The work that the thread that trains has spent a traced step on: each moment counts for the innermost of what was under way.
/// </summary>
internal sealed class StepTimes
{
    private readonly double[] seconds = new double[Enum.GetValues<TraceKind>().Length];

    /// <summary>The step's number.</summary>
    public required long Step { get; init; }

    /// <summary>The time that each module took, forward and backward; none where they were not looked at in this step.</summary>
    public Dictionary<(string Module, TraceKind Pass), double> Modules { get; } = [];

    /// <summary>All of it.</summary>
    public double Total => seconds.Sum();

    /// <summary>
    /// The time that a kind of work took. Collectives and waiting for them are <see cref="TraceKind.Communication"/> both.
    /// </summary>
    public double this[TraceKind kind] => seconds[(int)kind];

    /// <summary>Returns the traced steps of a process.</summary>
    public static IReadOnlyList<StepTimes> Of(RankTrace trace)
    {
        HashSet<string> training =
            [.. trace.Events.Where(static part => part.Kind == TraceKind.Step).Select(static part => part.Thread)];
        var steps = new List<StepTimes>();
        foreach (string thread in training)
        {
            TraceEvent[] parts =
            [
                .. trace.Events.Where(part => part.Thread == thread && part.Kind != TraceKind.Counter)
                    .OrderBy(static part => part.Began).ThenByDescending(static part => part.Ended)
                    .ThenByDescending(static part => part.Kind == TraceKind.Step),
            ];
            steps.AddRange(Divide(parts));
        }

        return [.. steps.OrderBy(static step => step.Step)];
    }

    private static List<StepTimes> Divide(TraceEvent[] parts)
    {
        var open = new Stack<(TraceEvent Part, long Inner)>();
        StepTimes? step = null;
        var steps = new List<StepTimes>();
        foreach (TraceEvent part in parts)
        {
            while (open.TryPeek(out var before) && before.Part.Ended <= part.Began) Close();
            if (part.Kind == TraceKind.Step)
            {
                while (open.Count > 0) Close();
                steps.Add(step = new StepTimes { Step = part.Number });
            }

            open.Push((part, 0));
        }

        while (open.Count > 0) Close();
        return steps;

        void Close()
        {
            (TraceEvent part, long inner) = open.Pop();
            long length = part.Ended - part.Began;
            if (open.TryPop(out var outer)) open.Push(outer with { Inner = outer.Inner + length });
            // What is before the first step, and between the last and the end, is in none.
            else if (part.Kind != TraceKind.Step) return;
            step?.Add(part, Math.Max(0, length - inner) / 1e9);
        }
    }

    private void Add(in TraceEvent part, double own)
    {
        TraceKind kind = part.Kind switch
        {
            TraceKind.Wait or TraceKind.Chunk => TraceKind.Communication,
            // The rest of a step is what nobody has named.
            TraceKind.Step => TraceKind.Other,
            _ => part.Kind,
        };
        seconds[(int)kind] += own;
        bool isPhase = part.Name is "forward" or "backward";
        if (part.Kind is not (TraceKind.Forward or TraceKind.Backward) || isPhase) return;
        Modules[(part.Name, part.Kind)] = Modules.GetValueOrDefault((part.Name, part.Kind)) + own;
    }
}
