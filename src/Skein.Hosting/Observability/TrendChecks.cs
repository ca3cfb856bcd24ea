namespace Skein.Hosting.Observability;

/// <summary>Finds what comes slowly or once, and shows only beside other steps: memory that grows, and wrong samples.</summary>
internal static class TrendChecks
{
    private const int FewestSteps = 40;

    // What compilers, allocators and caches take at first is no leak.
    private const long MinGrowth = 96L << 20;
    private const double MinPart = 0.15;

    // No good batch has a loss like this, not even the first.
    private const double Spike = 5;
    private const int StepsBefore = 20;

    public static IEnumerable<Finding> Find(RunRecord run, StepReplay replay, bool hasDiverged)
    {
        if (replay.Lines[0].Length < FewestSteps) return [];
        Finding? leak = Leak(replay.Ranks, replay.Lines) ?? FindSlowLeak(run);
        return new[] { leak, hasDiverged ? null : BadBatch(replay) }.OfType<Finding>();
    }

    private static Finding? FindSlowLeak(RunRecord run)
    {
        if (run.DetailedSince is null) return null;
        (int Rank, StepLine[] Lines)[] samples =
        [
            .. RunReader.MetricFiles(run.Directory).Select(file => (file.Key, Lines: StepSample.Read(file.Value, run.Steps.Count)))
                .Where(static rank => rank.Lines.Length >= FewestSteps),
        ];
        return Leak([.. samples.Select(static rank => rank.Rank)], [.. samples.Select(static rank => rank.Lines)]);
    }

    private static Finding? Leak(IReadOnlyList<int> ranks, IReadOnlyList<StepLine[]> linesOfRanks)
    {
        var growing = linesOfRanks.Select(static (rank, place) => (Place: place, Growth: GrowthOf(rank)))
            .Where(static rank => rank.Growth > 0).OrderByDescending(static rank => rank.Growth).ToArray();
        if (growing.Length == 0) return null;
        (int worst, double growth) = growing[0];
        StepLine[] lines = linesOfRanks[worst];
        bool isOne = ranks.Count > 1 && growing.Length == 1;
        string whose = growing.Length == ranks.Count
            ? "every rank"
            : $"rank {RankList.Format(growing.Select(rank => ranks[rank.Place]))}";
        double tensors = (lines[^1].Tensors - lines[lines.Length / 2].Tensors) / (CountSteps(lines) / 2.0);
        bool areTensors = tensors > 0.1;
        return new Finding(
            "leak",
            $"the memory of {whose} grows by {growth / 1e6:0.####} MB per step, and was {lines[^1].RssBytes / 1e6:0} MB after step "
            + $"{lines[^1].Step}; it keeps {(areTensors ? $"{tensors:0.#}" : "no")} more tensors per step",
            areTensors
                ? "dispose tensors that are no longer needed, or wrap each step's computation in a dispose scope (torch.NewDisposeScope)"
                : "look for other leaks: growing lists and caches, event subscriptions, or memory held by other native libraries")
        {
            Rank = isOne ? ranks[worst] : null,
            SinceStep = lines[0].Step,
        };
    }

    /// <summary>The bytes that memory grows by a step, if it does so in all parts of a run; else 0.</summary>
    private static double GrowthOf(StepLine[] lines)
    {
        const int Parts = 4;
        // The least of each part: what garbage collection gives back is no leak.
        long[] memory = [.. Enumerable.Range(0, Parts).Select(part =>
            lines[(part * lines.Length / Parts)..((part + 1) * lines.Length / Parts)].Min(static line => line.RssBytes))];
        long growth = memory[^1] - memory[1];
        bool isSteady = memory[3] - memory[2] > growth / 4 && memory[2] - memory[1] > growth / 4;
        return memory[0] > 0 && isSteady && growth >= MinGrowth && growth >= MinPart * memory[1]
            ? growth * (double)Parts / (2.0 * CountSteps(lines))
            : 0;
    }

    private static long CountSteps(StepLine[] lines) => lines[^1].Step!.Value - lines[0].FirstStep + 1;

    private static Finding? BadBatch(StepReplay replay)
    {
        for (int place = 0; place < replay.Ranks.Count; place++)
        {
            StepLine[] lines = replay.Lines[place];
            double max = 0;
            // Lines that begin late, as after a restart, lack the initial loss that sets the scale. Near 0 a loss varies by any factor.
            double margin = lines is [{ Step: > StepsBefore }, ..] ? 1 : 0;
            for (int at = 0; at < lines.Length; at++)
            {
                (double loss, long step) = lines[at].PeakOwnLoss;
                // Where all ranks have it, it is the model.
                if (at >= StepsBefore && max > 0 && loss > Spike * max && loss > max + margin
                    && replay.Lines.Where((_, other) => other != place).All(other => other[at].PeakOwnLoss.Loss * Spike < loss))
                {
                    return new Finding(
                        "bad-batch",
                        $"the loss of rank {replay.Ranks[place]} spiked to {loss:0.###} in step {step}; before that it never "
                        + $"exceeded {max:0.###}",
                        "check the samples of that step for wrong units, mismatched labels or a corrupt file")
                    {
                        Rank = replay.Ranks[place],
                        SinceStep = step,
                    };
                }

                max = Math.Max(max, loss);
            }
        }

        return null;
    }
}
