namespace Skein.Hosting.Observability;

/// <summary>Finds a rank that is slower than the others, and why: all wait for it in every step.</summary>
/// <remarks>
/// The stages of a pipeline are not compared with each other, but only with their own first steps. A stage that is slow from the start is
/// therefore missed.
/// </remarks>
internal static class RankChecks
{
    private const double MinSeconds = 0.5;
    private const double MinGain = 0.1;

    // For a core, as a share of the time.
    private const double MinWait = 0.15;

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

    /// <param name="run">The run.</param>
    /// <param name="replay">The run's steps.</param>
    /// <param name="haveOwnCores">False where ranks have to share their cores with each other.</param>
    public static IEnumerable<Finding> Find(RunRecord run, StepReplay replay, bool haveOwnCores)
    {
        if (replay.Ranks.Count < 2) return [];
        // The first that is found explains the rest: who has more samples is slower too.
        Finding? found = (replay.DividesModel ? null : UnevenBatch(replay) ?? BusyCore(replay, haveOwnCores)) ?? Straggler(run, replay);
        if (found is { Remedy: SeeHost }) found = found with { Remedy = $"{SeeHost}; or {AdviseOnSlowRank(run.Methods)}" };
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
        if (fair <= 0 || samples[place] < SlowSpell.Slower * fair) return null;
        // Where slow ranks are given less on purpose, nothing is gained by the same for all.
        double[] own = [.. replay.Lines.Select(static rank => rank.Average(static line => line.OwnSeconds))];
        if (own[place] < (1 + (MinGain / 2)) * own.Average()) return null;
        // A part of the time is there for any number of samples; of the mean number a step takes the mean. Steps still vary, and
        // each waits for the longest of the ranks'.
        double mean = own.Average();
        double gain = replay.Gain((rank, line) => line.OwnSeconds * mean / own[rank]);
        // That the parts are uneven is no noise, so that less of a gain is worth a word.
        return gain < MinGain / 2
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
        double limit = Math.Max(others + MinWait, times * others);
        if (share < limit || seconds < MinSeconds) return null;
        int[] more = [.. waits.Skip(1).Where(rank => rank.Item.Share >= limit).Select(rank => replay.Ranks[rank.Index]).Order()];
        // Every rank waits for its own other threads, and would go on to.
        double gain = replay.GainOfCores(staying: waits[^1].Item.Share);
        if (gain < MinGain) return null;
        return new Finding(
            "busy-core",
            $"rank {replay.Ranks[place]} waited {seconds:0.0} s ({share:0%} of the time) for a CPU core"
            + (more.Length > 0 ? $", as did rank {RankList.Format(more)}" : "") + $"; the other ranks waited {others:0%} of the time",
            "check for other processes on that rank's cores, and for a container CPU limit below one core")
        {
            Rank = replay.Ranks[place],
            SinceStep = replay.Lines[place].First(static line => line.CoreWaitSeconds > 0.1 * line.StepSeconds).Step,
            CostSeconds = gain * replay.Seconds,
            ExpectedGain = gain,
        };
    }

    private static Finding? Straggler(RunRecord run, StepReplay replay)
    {
        SlowSpell[] spells = [.. SlowSpell.FindAll(replay).OrderByDescending(static spell => spell.Seconds - spell.Usual.Sum())];
        // The ranks of a slow host hide each other: repairing only one of them would gain nothing.
        bool isSlowMinority = !replay.DividesModel && spells.Length > 1 && 2 * spells.Length < replay.Ranks.Count;
        if (isSlowMinority)
        {
            SlowSpell[] together = [.. spells.Where(spell => spell.First < spells[0].End && spells[0].First < spell.End)];
            if (Straggler(run, replay, together) is { } shared) return shared;
        }

        Finding[] slow = [.. spells.Select(spell => Straggler(run, replay, [spell])).OfType<Finding>()];
        // Where all stages have become slower, the work has grown.
        return replay.DividesModel && slow.Length == replay.Ranks.Count ? null : slow.MaxBy(static found => found.CostSeconds);
    }

    /// <summary>Judges simultaneous spells of different ranks, of which the first is the worst.</summary>
    private static Finding? Straggler(RunRecord run, StepReplay replay, SlowSpell[] spells)
    {
        SlowSpell worst = spells[0];
        (int place, int first, StepLine[] slow, double[] usual) = worst;
        Dictionary<int, SlowSpell> byPlace = spells.ToDictionary(static spell => spell.Place);
        StepLine[][] others = replay.DividesModel
            ? [SlowSpell.RepeatFirstSteps(replay.Lines[place])]
            : [.. replay.Lines.Where((_, other) => !byPlace.ContainsKey(other))];
        // The next slowest would still be waited for.
        double nextSlowest = Enumerable.Range(first, slow.Length).Sum(at => others.Max(other => SlowSpell.Running(other[at])));
        double min = replay.Width * (worst.Seconds - nextSlowest);
        if (min < MinSeconds || min < MinGain * replay.Seconds) return null;
        double gain = replay.GainOf((rank, line, at) => byPlace.GetValueOrDefault(rank)?.Shorten(line, at) ?? line.OwnSeconds);
        string orEarlier = first == 0 && slow[0].FirstStep < run.DetailedSince + replay.Width ? " or earlier" : "";
        string company = Locate(run, [.. spells.Select(spell => replay.Ranks[spell.Place])]);
        (string name, Func<StepLine, double> seconds, string remedy) = Phases.MaxBy(phase =>
            slow.Sum(phase.Seconds) - others.Average(other => other[first..worst.End].Sum(phase.Seconds)));
        double usually = others.Average(other => other[first..worst.End].Average(seconds));
        return new Finding(
            "straggler",
            $"rank {replay.Ranks[place]} takes {Milliseconds(worst.Seconds / slow.Length)} per step excluding communication, compared with "
            + $"{Milliseconds(usual.Average())}{(replay.DividesModel ? " initially" : " on the other ranks")}, from step "
            + $"{slow[0].FirstStep}{orEarlier} to {slow[^1].Step}; its {name} phase takes {Milliseconds(slow.Average(seconds))} "
            + $"instead of {Milliseconds(usually)}{company}",
            remedy)
        {
            Rank = replay.Ranks[place],
            Phase = name,
            SinceStep = slow[0].FirstStep,
            CostSeconds = gain * replay.Seconds,
            ExpectedGain = gain,
        };
    }

    private static string Locate(RunRecord run, HashSet<int> slow)
    {
        bool spansHosts = run.Recordings.DistinctBy(static rank => rank.Host).Skip(1).Any();
        string hosts = run.Recordings.Where(rank => slow.Contains(rank.Rank)).ListHosts();
        string where = spansHosts && hosts.Length > 0 ? $" on {hosts}" : "";
        if (slow.Count > 1) return $"; {slow.Count} ranks are slow: {RankList.Format(slow)}{where}";
        return where.Length == 0 ? "" : $"; it runs{where}";
    }

    private static string Milliseconds(double seconds) => $"{seconds * 1e3:0.0} ms";
}
