namespace Skein.Hosting.Observability;

/// <summary>
/// Recomputes the time of each recorded step as if a problem were fixed. A step takes the longest working time of any rank plus the
/// shortest communication wait of any rank, which needs only the standard metrics.
/// </summary>
/// <remarks>
/// A diagnosis uses this to estimate how much time fixing a problem would save. It cannot use the planner, which needs the model and
/// LibTorch and assumes identical ranks and steps: a diagnosis has only the run directory, and must explain why ranks and steps differ. A
/// run takes only the predicted step time from the planner (<c>--planned-step</c>). The <c>diagnose faults</c> benchmark checks the
/// estimates by removing each cause of slowness. The replay ignores pipeline schedules, so the gain from fixing a slow pipeline stage is a
/// rough, unchecked estimate.
/// </remarks>
internal sealed class StepReplay
{
    // The first steps compile code and touch memory.
    private const int WarmUp = 5;
    private const int FewestSteps = 20;

    // The share of all steps that nothing is taken to have disturbed.
    private const double Quickest = 0.05;

    private readonly double measured;

    private StepReplay(int[] ranks, StepLine[][] lines, bool divides)
    {
        (Ranks, Lines, DividesModel) = (ranks, lines, divides);
        measured = Total(static (_, line, _) => line.OwnSeconds, 1);
    }

    /// <summary>The ranks, in order.</summary>
    public IReadOnlyList<int> Ranks { get; }

    /// <summary>The steps that all ranks have made after the first few, by rank, as means over <see cref="Width"/> steps.</summary>
    public IReadOnlyList<StepLine[]> Lines { get; }

    /// <summary>The number of steps that each line covers: 1 unless the run aggregated its steps.</summary>
    public int Width => Lines[0][0].Steps;

    /// <summary>True if ranks have different work by design, as the stages of a pipeline.</summary>
    public bool DividesModel { get; }

    /// <summary>The seconds that the steps took together.</summary>
    public double Seconds => Width * Lines.Average(static rank => rank.Sum(static line => line.StepSeconds));

    /// <summary>
    /// The seconds that communication itself takes in all steps: those that the rank which waits least for others still waits.
    /// </summary>
    public double CommunicationSeconds => Width * Enumerable.Range(0, Lines[0].Length).Sum(Communication);

    /// <summary>The time that each rank's training thread could have run, but had no core.</summary>
    public IEnumerable<(double Seconds, double Share)> CoreWaits =>
        Lines.Select(static rank => Spent(rank, static line => line.CoreWaitSeconds));

    /// <summary>
    /// Reads a run's steps, of an elastic one those of the last members that have made enough; null where there are too few to say
    /// anything.
    /// </summary>
    public static StepReplay? Of(RunRecord run)
    {
        IReadOnlyList<RunTimeline.Generation> generations = RunTimeline.Generations(run.Directory);
        for (int at = generations.Count - 1; at > 0; at--)
        {
            if (generations[at].Members is not { } processes || processes.SequenceEqual(generations[at - 1].Members ?? [])) continue;
            // Whichever process comes first writes the metrics of rank 0.
            var members = processes
                .Select((process, place) => KeyValuePair.Create(process, run.Steps.GetValueOrDefault(place == 0 ? 0 : process, [])));
            if (Of(run, members, generations[at].Step + WarmUp) is { } replay) return replay;
        }

        return Of(run, run.Steps, WarmUp);
    }

    private static StepReplay? Of(RunRecord run, IEnumerable<KeyValuePair<int, IReadOnlyList<StepLine>>> members, long after)
    {
        int width = (int)Math.Ceiling(members.Max(static rank => rank.Value.Average(static line => (int?)line.Steps)) ?? 1);
        (int Rank, Dictionary<long, StepLine> Steps)[] ranks =
        [
            .. members.Select(rank =>
                (rank.Key, Resample([.. rank.Value.Where(line => line.FirstStep > after && line.StepSeconds > 0)], width)))
                .Where(static rank => rank.Item2.Count >= FewestSteps),
        ];
        if (ranks.Length == 0) return null;
        long[] steps = [.. ranks[0].Steps.Keys.Where(step => ranks.All(rank => rank.Steps.ContainsKey(step))).Order()];
        if (steps.Length < FewestSteps) return null;
        string mesh = run.Text("mesh") ?? "";
        bool divides = run.Text("strategy") == "pipeline"
            || mesh.Split(',').Any(static axis => axis.Split('=', StringSplitOptions.TrimEntries) is ["pp", not "1"]);
        return new StepReplay(
            [.. ranks.Select(static rank => rank.Rank)],
            [.. ranks.Select(rank => steps.Select(step => rank.Steps[step]).ToArray())], divides);
    }

    /// <summary>Regroups a rank's lines into rows of <paramref name="width"/> steps, by last step, so that ranks can be compared.</summary>
    private static Dictionary<long, StepLine> Resample(StepLine[] lines, int width)
    {
        if (width == 1) return lines.ToDictionary(static line => line.Step!.Value);
        var rows = new Dictionary<long, StepLine>();
        for ((int from, long last) = (0, 0L); from < lines.Length;)
        {
            last = Math.Max(last + width, (lines[from].FirstStep + width - 1) / width * width);
            int to = from;
            while (to + 1 < lines.Length && lines[to + 1].FirstStep <= last) to++;
            var row = new StepLine(lines.AsSpan(from..(to + 1)), last - width + 1, last);
            if (row.Steps == width) rows[last] = row;
            from = lines[to].Step > last ? to : to + 1;
        }

        return rows;
    }

    /// <summary>Returns which part of the time the run would take less, from 0 to 1.</summary>
    /// <param name="own">What a rank would spend on a step by itself.</param>
    /// <param name="communication">How much of the time that communication takes would be left.</param>
    public double Gain(Func<StepLine, double> own, double communication = 1) => Gain((_, line, _) => own(line), communication);

    /// <summary>The same, for a change that depends on the rank, which is given by its place.</summary>
    public double Gain(Func<int, StepLine, double> own) => Gain((place, line, _) => own(place, line), 1);

    /// <summary>The same, for a change that depends on the places of the rank and of the step.</summary>
    public double GainOf(Func<int, StepLine, int, double> own) => Gain(own, 1);

    /// <summary>The same, if ranks had to wait less for a core.</summary>
    /// <param name="staying">The wait that each would still have, as a share of the time that the run has taken.</param>
    public double GainOfCores(double staying = 0)
    {
        // A rank learns of its waits only now and then, and has them in collectives too: they are taken from the run as a whole.
        double[] spared = [.. CoreWaits.Select(rank => (rank.Share - staying) * Seconds)];
        // All wait for the rank that waits most. What the others took is no measure of the work, since a core that rests for half of each
        // step computes more slowly: their usual step only tells how quick it cannot get.
        double min = Lines.Select((rank, place) => AllAt(0.5, rank.Select(static line => line.OwnSeconds)) - spared[place]).Max()
            + AllAt(Quickest, Enumerable.Range(0, Lines[0].Length).Select(Communication));
        return Math.Clamp(Math.Min(spared.Max(), Seconds - min) / Seconds, 0, 1);

        // The time of all steps, if each took as long as a quantile of them.
        double AllAt(double quantile, IEnumerable<double> steps)
        {
            double[] sorted = [.. steps.Order()];
            return sorted[(int)(quantile * sorted.Length)] * sorted.Length * Width;
        }
    }

    /// <summary>A rank's share of the time that goes to something, and how long that is.</summary>
    public static (double Seconds, double Share) Spent(StepLine[] lines, Func<StepLine, double> on)
    {
        double seconds = lines.Sum(on);
        return (seconds * lines[0].Steps, seconds / lines.Sum(static line => line.StepSeconds));
    }

    private double Gain(Func<int, StepLine, int, double> own, double communication) =>
        Math.Clamp(1 - (Total(own, communication) / measured), 0, 1);

    /// <param name="own">Gets a rank's place, its line, and the step's place.</param>
    /// <param name="communication">As above.</param>
    private double Total(Func<int, StepLine, int, double> own, double communication)
    {
        double total = 0;
        for (int step = 0; step < Lines[0].Length; step++)
        {
            double longest = 0;
            for (int rank = 0; rank < Lines.Count; rank++) longest = Math.Max(longest, own(rank, Lines[rank][step], step));
            total += longest + (communication * Communication(step));
        }

        return total;
    }

    private double Communication(int step) => Lines.Min(rank => rank[step].CommunicationSeconds);
}
