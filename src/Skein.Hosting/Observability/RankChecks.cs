using Skein.Core.Runs;

namespace Skein.Hosting.Observability;

/// <summary>Finds a rank that is slower than the others, and why: all wait for it in every step.</summary>
internal static class RankChecks
{
    private const int FewestSteps = 20;
    private const double LeastSeconds = 0.5;
    private const double LeastGain = 0.1;

    // Ranks with the same work differ by less.
    private const double Slower = 1.25;

    // For a core, as a share of the time.
    private const double LeastWait = 0.15;

    // One long step is no habit.
    private const double MostOfOneStep = 5;

    private const string SeeHost = "check the rank's host for competing processes, a lower clock speed or fewer cores";

    private static readonly (string Name, Func<StepLine, double> Seconds, string Remedy)[] Phases =
    [
        ("data", static step => step.DataSeconds,
            "check this rank's data loading for a slower disk or network, larger samples or a busy CPU"),
        ("forward", static step => step.ForwardSeconds, SeeHost),
        ("backward", static step => step.BackwardSeconds, SeeHost),
        ("optimizer", static step => step.OptimizerSeconds, SeeHost),
        ("checkpoint", static step => step.CheckpointSeconds, "check the disk that this rank writes checkpoints to"),
    ];

    /// <param name="replay">The run's steps.</param>
    /// <param name="haveOwnCores">False where ranks have to share their cores with each other.</param>
    /// <param name="methods">Decide which remedies apply.</param>
    public static IEnumerable<Finding> Find(StepReplay replay, bool haveOwnCores, RunMethods methods)
    {
        if (replay.Ranks.Count < 2) return [];
        // The first that is found explains the rest: who has more samples is slower too.
        Finding? found = (replay.DividesModel ? null : UnevenBatch(replay) ?? BusyCore(replay, haveOwnCores)) ?? Straggler(replay);
        if (found is { Remedy: SeeHost }) found = found with { Remedy = $"{SeeHost}; or {AdviseOnSlowRank(methods)}" };
        return found is null ? [] : [found];
    }

    private static string AdviseOnSlowRank(RunMethods methods) => methods switch
    {
        { IsBalanced: true } => "train without that host or with a larger --batch-size, since the shares are already balanced",
        { Strategy: "ddp" } => "exclude the rank (--elastic, --backup-workers), or give it less work (--balance)",
        { Strategy: "auto" or "local-sgd" or "sharded" } => "give it less work (--balance)",
        _ => "train without that host",
    };

    private static Finding? UnevenBatch(StepReplay replay)
    {
        double[] samples = [.. replay.Lines.Select(static rank => rank.Average(static line => line.OwnSamples))];
        int place = Array.IndexOf(samples, samples.Max());
        double fair = samples.Average();
        if (fair <= 0 || samples[place] < Slower * fair) return null;
        // Where slow ranks are given less on purpose, nothing is gained by the same for all.
        double[] own = [.. replay.Lines.Select(static rank => rank.Average(static line => line.OwnSeconds))];
        if (own[place] < (1 + (LeastGain / 2)) * own.Average()) return null;
        // A part of the time is there for any number of samples; of the mean number a step takes the mean. Steps still vary, and
        // each waits for the longest of the ranks'.
        double mean = own.Average();
        double gain = replay.Gain((rank, line) => line.OwnSeconds * mean / own[rank]);
        // That the parts are uneven is no noise, so that less of a gain is worth a word.
        return gain < LeastGain / 2
            ? null
            : new Finding(
                "uneven-batch",
                $"rank {replay.Ranks[place]} processes {samples[place]:0.#} samples per step, compared with an average of {fair:0.#} per "
                + "rank",
                "give every rank the same number of samples: use the same local batch size, or one dataset that Skein shards across the "
                + "ranks")
            {
                Rank = replay.Ranks[place],
                SinceStep = replay.Lines[place][0].Step,
                CostSeconds = gain * replay.Seconds,
                ExpectedGain = gain,
            };
    }

    /// <summary>A rank whose training thread could run, but has to share its core.</summary>
    private static Finding? BusyCore(StepReplay replay, bool haveOwnCores)
    {
        var waits = replay.CoreWaits.Index().OrderByDescending(static rank => rank.Item.Share).ToArray();
        (int place, (double seconds, double share)) = waits[0];
        // Ranks that share cores with each other get unlike parts of them by chance: one has to stand out from all. Else several may
        // be disturbed, as all those of one host.
        (double others, double times) = haveOwnCores ? (waits[^1].Item.Share, 1.5) : (waits[1].Item.Share, 2);
        double limit = Math.Max(others + LeastWait, times * others);
        if (share < limit || seconds < LeastSeconds) return null;
        int[] more = [.. waits.Skip(1).Where(rank => rank.Item.Share >= limit).Select(rank => replay.Ranks[rank.Index]).Order()];
        // Every rank waits for its own other threads, and would go on to.
        double gain = replay.GainOfCores(staying: waits[^1].Item.Share);
        if (gain < LeastGain) return null;
        return new Finding(
            "busy-core",
            $"rank {replay.Ranks[place]} waited {seconds:0.0} s ({share:0%} of the time) for a CPU core"
            + (more.Length > 0 ? $", as did rank {string.Join(", ", more)}" : "") + $"; the other ranks waited {others:0%} of the time",
            "check for other processes on that rank's cores, and for a container CPU limit below one core")
        {
            Rank = replay.Ranks[place],
            SinceStep = replay.Lines[place].First(static line => line.CoreWaitSeconds > 0.1 * line.StepSeconds).Step,
            CostSeconds = gain * replay.Seconds,
            ExpectedGain = gain,
        };
    }

    private static Finding? Straggler(StepReplay replay)
    {
        Finding[] slow = [.. Enumerable.Range(0, replay.Ranks.Count).Select(place => Straggler(replay, place)).OfType<Finding>()];
        // Where all stages have become slower, the work has grown.
        return replay.DividesModel && slow.Length == replay.Ranks.Count ? null : slow.MaxBy(static found => found.CostSeconds);
    }

    private static Finding? Straggler(StepReplay replay, int place)
    {
        StepLine[] own = replay.Lines[place];
        // A stage has other work than the others, and the same as in its own first steps.
        StepLine[][] others = replay.DividesModel
            ? [[.. own.Select((_, at) => own[at % FewestSteps])]]
            : [.. replay.Lines.Where((_, other) => other != place)];
        double[] usual = [.. own.Select((_, at) => Median(others.Select(other => other[at].OwnSeconds)))];
        double limit = MostOfOneStep * Median(usual);
        (int first, int last) = LargestSum([.. own.Select((step, at) => Math.Min(step.OwnSeconds - (Slower * usual[at]), limit))]);
        if (last - first + 1 < FewestSteps) return null;

        // A core that others have taken is not the rank's fault, and the next slowest would still be waited for.
        StepLine[] slow = own[first..(last + 1)];
        double ownSeconds = slow.Sum(Running), usualSeconds = usual[first..(last + 1)].Sum();
        double least = replay.Width * slow.Select((line, at) => Running(line) - others.Max(other => Running(other[first + at]))).Sum();
        if (least < LeastSeconds || least < LeastGain * replay.Seconds || ownSeconds < Slower * usualSeconds) return null;
        // Another step's time in the place of its own: what ranks take still varies, and each step waits for the longest.
        double gain = replay.GainOf(place, (line, at) => at < first || at > last
            ? line.OwnSeconds
            : Math.Min(line.OwnSeconds, usual[first + ((at + 1 - first) % slow.Length)]));
        (string name, Func<StepLine, double> seconds, string remedy) = Phases.MaxBy(phase =>
            slow.Sum(phase.Seconds) - others.Average(other => other[first..(last + 1)].Sum(phase.Seconds)));
        double usually = others.Average(other => other[first..(last + 1)].Average(seconds));
        return new Finding(
            "straggler",
            $"rank {replay.Ranks[place]} takes {Milliseconds(ownSeconds / slow.Length)} per step excluding communication, compared with "
            + $"{Milliseconds(usualSeconds / slow.Length)}{(replay.DividesModel ? " initially" : " on the other ranks")}, from step "
            + $"{slow[0].FirstStep} to {slow[^1].Step}; its {name} phase takes {Milliseconds(slow.Average(seconds))} instead of "
            + $"{Milliseconds(usually)}",
            remedy)
        {
            Rank = replay.Ranks[place],
            Phase = name,
            SinceStep = slow[0].FirstStep,
            CostSeconds = gain * replay.Seconds,
            ExpectedGain = gain,
        };
    }

    private static double Running(StepLine line) => line.OwnSeconds - line.CoreWaitSeconds;

    /// <summary>The part of a list whose sum is the largest (Kadane's algorithm).</summary>
    private static (int First, int Last) LargestSum(double[] values)
    {
        (int first, int last, double best) = (0, -1, 0);
        double sum = 0;
        for (int at = 0, begin = 0; at < values.Length; at++)
        {
            sum += values[at];
            if (sum > best) (first, last, best) = (begin, at, sum);
            if (sum >= 0) continue;
            (sum, begin) = (0, at + 1);
        }

        return (first, last);
    }

    private static double Median(IEnumerable<double> values)
    {
        double[] sorted = [.. values.Order()];
        return (sorted[(sorted.Length - 1) / 2] + sorted[sorted.Length / 2]) / 2;
    }

    private static string Milliseconds(double seconds) => $"{seconds * 1e3:0.0} ms";
}
