namespace Skein.Hosting.Observability;

/// <summary>Consecutive steps in which a rank worked longer than usual.</summary>
/// <param name="Place">The rank's index in the replay.</param>
/// <param name="First">The index of the first of the steps.</param>
/// <param name="Lines">The rank's lines for the steps.</param>
/// <param name="Usual">The usual working time for each of them.</param>
internal sealed record SlowSpell(int Place, int First, StepLine[] Lines, double[] Usual)
{
    /// <summary>Ranks with the same work differ by a smaller factor.</summary>
    public const double Slower = 1.25;

    private const int FewestSteps = 20;

    // Caps the weight of one step, in usual step times, so that a single pause does not count as a slow spell.
    private const double MaxOfOneStep = 5;

    public int End => First + Lines.Length;

    public double Seconds => Lines.Sum(Running);

    /// <summary>Returns a step's working time without waits for a core, which are not the rank's fault.</summary>
    public static double Running(StepLine line) => line.OwnSeconds - line.CoreWaitSeconds;

    /// <summary>Returns the worst spell of each rank that has one.</summary>
    public static IEnumerable<SlowSpell> FindAll(StepReplay replay)
    {
        double[][] sorted = [.. replay.Lines[0].Select((_, at) => replay.Lines.Select(rank => rank[at].OwnSeconds).Order().ToArray())];
        foreach ((int place, StepLine[] own) in replay.Lines.Index())
        {
            double[] usual = replay.DividesModel
                ? Array.ConvertAll(RepeatFirstSteps(own), static line => line.OwnSeconds)
                : [.. own.Select((line, at) => MedianWithout(sorted[at], line.OwnSeconds))];
            double limit = MaxOfOneStep * Median(usual);
            (int first, int last) = LargestSum([.. own.Select((step, at) => Math.Min(step.OwnSeconds - (Slower * usual[at]), limit))]);
            var spell = new SlowSpell(place, first, own[first..(last + 1)], usual[first..(last + 1)]);
            if (spell.Lines.Length >= FewestSteps && spell.Seconds >= Slower * spell.Usual.Sum()) yield return spell;
        }
    }

    /// <summary>Returns the reference for a pipeline stage, whose work differs from the other stages' but not over time.</summary>
    public static StepLine[] RepeatFirstSteps(StepLine[] own) => [.. own.Select((_, at) => own[at % FewestSteps])];

    /// <summary>Returns a step's working time without the spell. It takes another step's usual time, so that ranks still vary.</summary>
    public double Shorten(StepLine line, int at) =>
        at < First || at >= End ? line.OwnSeconds : Math.Min(line.OwnSeconds, Usual[(at + 1 - First) % Usual.Length]);

    // One sort of a step serves all ranks.
    private static double MedianWithout(double[] sorted, double omitted)
    {
        int count = sorted.Length - 1;
        return (At((count - 1) / 2) + At(count / 2)) / 2;

        double At(int index) => sorted[index] < omitted ? sorted[index] : sorted[index + 1];
    }

    /// <summary>The part of a list whose sum is the largest (Kadane's algorithm).</summary>
    private static (int First, int Last) LargestSum(double[] values)
    {
        int first = 0;
        int last = -1;
        double best = 0;
        double sum = 0;
        for (int at = 0, begin = 0; at < values.Length; at++)
        {
            sum += values[at];
            if (sum > best)
            {
                first = begin;
                last = at;
                best = sum;
            }

            if (sum >= 0) continue;
            sum = 0;
            begin = at + 1;
        }

        return (first, last);
    }

    private static double Median(IEnumerable<double> values)
    {
        double[] sorted = [.. values.Order()];
        return (sorted[(sorted.Length - 1) / 2] + sorted[sorted.Length / 2]) / 2;
    }
}
