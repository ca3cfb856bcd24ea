using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Hosting.Observability;

/// <summary>The steps in which the loss was unusually high.</summary>
/// <param name="First">The step in which it began to rise.</param>
/// <param name="Last">The last step before it came back, or the run's last step.</param>
internal readonly record struct LossSpike(long First, long Last);

/// <summary>Searches the whole of a run for a loss that has diverged, or that has spiked and come back.</summary>
/// <remarks>
/// A spike is measured against the highest loss of the thousand lines before it, so the instability of the first steps and hard batches
/// that recur do not count. It must last three lines, unless the loss had been steady.
/// A diverging loss has been double its earlier level, and higher by at least 1, for at least 20 steps.
/// </remarks>
internal static class LossChecks
{
    public const string DivergingLoss = "diverging-loss";

    private const int BlockLines = 20;
    private const int BaselineBlocks = 50;
    private const int ShortestSpike = 3;
    private const double SpikeRise = 0.5;
    private const double SteadyRange = 1.25;

    // Near 0 a healthy loss varies by any factor.
    private const double MinRise = 1;

    /// <summary>Returns the finding, still without a way back, and its steps; null for a healthy loss.</summary>
    public static (Finding Finding, LossSpike Steps)? Find(RunRecord run)
    {
        // A program's earlier fits may have trained other models.
        double offset = run.Configuration.Number("step_offset") ?? 0;
        List<StepPoint> usable = run.Losses.TrueForAll(IsUsable) ? run.Losses : run.Losses.FindAll(IsUsable);
        if (usable.Count < 2 * BlockLines) return null;
        ReadOnlySpan<StepPoint> points = CollectionsMarshal.AsSpan(usable);
        Block[] blocks = Summarize(points);
        return FindDivergence(run, points, blocks) ?? FindLongestSpike(points, blocks);

        // A step in which nothing had a weight has the loss 0.
        bool IsUsable(StepPoint point) => point.Step > offset && point.Value is not (0 or double.NaN);
    }

    /// <summary>A loss that is still a number, but stays far above one that the run had begun with or had kept below.</summary>
    private static (Finding, LossSpike)? FindDivergence(RunRecord run, ReadOnlySpan<StepPoint> points, Block[] blocks)
    {
        double reached = Math.Min(points[0].Value, blocks.Min(static block => block.HighestMean));
        double limit = reached + Math.Max(Math.Abs(reached), MinRise);
        int since = points.Length;
        while (points[since - 1].Value > limit) since--;
        if (points.Length - since < BlockLines) return null;
        var finding = new Finding(
            DivergingLoss,
            $"the loss reached {reached:g3}, but has been above {limit:g3} in every step since {points[since].Step}, and was "
            + $"{points[^1].Value:g3} in step {points[^1].Step}",
            OutcomeChecks.AdviseOnInstability(run))
        {
            SinceStep = points[since].Step,
        };
        return (finding, new(FindOnset(points, since, reached + ((limit - reached) / 4)), points[^1].Step));
    }

    private static (Finding, LossSpike)? FindLongestSpike(ReadOnlySpan<StepPoint> points, Block[] blocks)
    {
        List<(LossSpike Steps, double Before, double Peak)> spikes = [];
        Block baseline = default;
        int baselineEnd = 0;
        for (int at = (BaselineBlocks + 1) * BlockLines; at < points.Length; at++)
        {
            // The latest block may already hold the start of the rise.
            int end = (at / BlockLines) - 1;
            if (end != baselineEnd) baseline = Merge(blocks.AsSpan(end - BaselineBlocks, BaselineBlocks));
            baselineEnd = end;
            double limit = baseline.Max + Math.Max(SpikeRise * Math.Abs(baseline.Max), MinRise);
            if (points[at].Max <= limit) continue;

            int first = at;
            double peak = limit;
            for (; at < points.Length && points[at].Max > limit; at++) peak = Math.Max(peak, points[at].Max);
            bool wasSteady = baseline.Max <= SteadyRange * baseline.Min;
            if (at - first < ShortestSpike && !wasSteady) continue;
            spikes.Add((new(FindOnset(points, first, baseline.Max), points[at - 1].Step), baseline.Max, peak));
        }

        if (spikes.Count == 0) return null;
        (LossSpike steps, double before, double highest) = spikes.MaxBy(static spike => spike.Steps.Last - spike.Steps.First);
        string range = steps.First == steps.Last ? $"step {steps.First}" : $"steps {steps.First} to {steps.Last}";
        string others = spikes.Count == 1 ? "" : $"; this is the longest of {spikes.Count} spikes since step {spikes[0].Steps.First}";
        var finding = new Finding(
            "loss-spike",
            $"the loss rose from at most {before:g3} to {highest:g3} in {range}, and was "
            + $"{points[^1].Value:g3} in step {points[^1].Step}{others}",
            "check the samples of those steps; a loss that is back on its curve needs no rollback")
        {
            SinceStep = steps.First,
        };
        return (finding, steps);
    }

    private static long FindOnset(ReadOnlySpan<StepPoint> points, int high, double usual)
    {
        while (high > 1 && points[high - 1].Value > usual) high--;
        return points[high].Step;
    }

    // The last block is left out, because it may be too short to show the loss's range.
    private static Block[] Summarize(ReadOnlySpan<StepPoint> points)
    {
        var blocks = new Block[(points.Length - 1) / BlockLines];
        Span<Block> lines = stackalloc Block[BlockLines];
        for (int block = 0; block < blocks.Length; block++)
        {
            for (int line = 0; line < BlockLines; line++)
            {
                StepPoint point = points[(block * BlockLines) + line];
                lines[line] = new(point.Min, point.Max, point.Value);
            }

            blocks[block] = Merge(lines);
        }

        return blocks;
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Block Merge(ReadOnlySpan<Block> blocks)
    {
        Block all = blocks[0];
        foreach (Block block in blocks)
        {
            all = new(Math.Min(all.Min, block.Min), Math.Max(all.Max, block.Max), Math.Max(all.HighestMean, block.HighestMean));
        }

        return all;
    }

    private readonly record struct Block(double Min, double Max, double HighestMean);
}
