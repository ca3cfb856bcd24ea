namespace Skein.Hosting.Observability;

/// <summary>Finds what makes every rank of a run slower than it has to be.</summary>
internal static class SpeedChecks
{
    /// <summary>The share of the time from which a rank's waits for a core matter.</summary>
    public const double CoreWaitShare = 0.15;

    private const double MinSeconds = 0.5;
    private const double MinGain = 0.1;
    private const double InputShare = 0.25;
    private const double CheckpointShare = 0.2;

    // Passes that take less, in seconds, gain little from more threads.
    private const double DividedWork = 0.02;

    // Of a network whose hosts are alike, the slowest link is not half as fast as the others.
    private const double SlowerLink = 3;
    private const long FewestBytes = 4 << 20;

    public static IEnumerable<Finding> Find(RunRecord run, StepReplay replay)
    {
        Finding[] found =
        [
            .. RankChecks.Find(run, replay, HaveOwnCores(run, replay)),
            .. new[]
            {
                SlowLink(run, replay), SlowInput(replay), SlowCheckpoints(run, replay), TooManyThreads(run, replay),
                IdleCores(run, replay),
            }.OfType<Finding>(),
        ];
        // What ranks wait for each other has its reason in any of these.
        return found.Length > 0 || new CommunicationCheck(run, replay).Find() is not { } communication ? found : [communication];
    }

    /// <summary>Says so if all ranks have waited for their cores, which is no fault of the run; else null.</summary>
    public static string? SharedCores(StepReplay replay) =>
        replay.CoreWaits.MinBy(static rank => rank.Share) is ( >= MinSeconds, >= 2 * CoreWaitShare and var share)
            ? $"every rank waited for a CPU core for at least {share:0%} of the time: there are more running processes than cores"
            : null;

    private static Finding? SlowInput(StepReplay replay)
    {
        // Where only some ranks wait for their data, they are stragglers.
        (double seconds, double share) =
            replay.Lines.Select(static steps => StepReplay.Spent(steps, static step => step.DataSeconds)).MinBy(static rank => rank.Share);
        return share < InputShare || seconds < MinSeconds
            ? null
            : new Finding(
                "input-bound", $"every rank waits for data loading for at least {share:0%} of the time",
                "prefetch more steps (Trainer.StepsAhead), do less preprocessing per sample, or store the data where it can be read faster")
            {
                Phase = "data",
                SinceStep = replay.Lines[0][0].Step,
                CostSeconds = seconds,
                ExpectedGain = replay.Gain(static line => line.OwnSeconds - line.DataSeconds),
            };
    }

    /// <summary>One connection that is slower than the others: all ranks wait for what goes over it.</summary>
    private static Finding? SlowLink(RunRecord run, StepReplay replay)
    {
        (int From, RecordedLink Link)[] links =
        [
            .. run.Recordings.SelectMany(static rank => rank.Links.Select(link => (rank.Rank, Link: link)))
                .Where(static entry => entry.Link.Bytes >= FewestBytes && entry.Link.Seconds > 0)
                .OrderBy(static entry => entry.Link.BytesPerSecond),
        ];
        if (links.Length < 3) return null;
        (int from, RecordedLink slow) = links[0];
        double usual = links[links.Length / 2].Link.BytesPerSecond, part = slow.BytesPerSecond / usual;
        if (part * SlowerLink > 1) return null;
        double cost = replay.CommunicationSeconds * (1 - part);
        // What a collective takes besides its bytes is the same over any link.
        double left = CollectiveCost.Of(run.Recordings) is { HasLargeCalls: true } calls ? calls.Left(1, part) : part;
        double gain = replay.Gain(static line => line.OwnSeconds, left);
        return cost < MinSeconds || gain < MinGain
            ? null
            : new Finding(
                "slow-link",
                $"rank {from} sends {Rate(slow.BytesPerSecond)} to rank {slow.To}, compared with {Rate(usual)} on the other links",
                "check the cable, the switch port and competing traffic between these two hosts; skein recorder --json lists the speed of "
                + "every link")
            {
                Rank = from,
                Phase = "communication",
                SinceStep = replay.Lines[0][0].Step,
                CostSeconds = cost,
                ExpectedGain = gain,
            };
    }

    private static Finding? SlowCheckpoints(RunRecord run, StepReplay replay)
    {
        var spent = replay.Lines
            .Select((rank, place) => (Place: place, Spent: StepReplay.Spent(rank, static step => step.CheckpointSeconds)))
            .OrderByDescending(static rank => rank.Spent.Seconds).ToArray();
        (int place, (double seconds, double share)) = spent[0];
        if (share < CheckpointShare || seconds < MinSeconds) return null;
        bool isOne = spent.Length > 1 && seconds > 2 * spent[1].Spent.Seconds;
        // What other threads do while ranks wait for the disk has to be done on a fast one too, on the cores that train.
        StepLine last = replay.Lines[0][^1];
        double cores = Math.Max(Math.Max(1, last.Threads), (double)last.Cores / RanksOfHost(run));
        double busy = replay.Lines.Average(static rank => StepReplay.Spent(rank, static step => step.CpuSeconds).Share) / cores;
        return new Finding(
            "slow-checkpoint", $"rank {replay.Ranks[place]} was blocked by checkpoints for {seconds:0.0} s, {share:0%} of the time",
            "save less often (--checkpoint-every), to a faster disk (--checkpoint-dir), or in the background (remove --checkpoint-sync)")
        {
            Rank = isOne ? replay.Ranks[place] : null,
            Phase = "checkpoint",
            SinceStep = replay.Lines[place].First(static step => step.CheckpointSeconds > 0).Step,
            CostSeconds = seconds,
            ExpectedGain = Math.Clamp(1 - busy, 0, replay.Gain(static line => line.OwnSeconds - line.CheckpointSeconds)),
        };
    }

    private static Finding? TooManyThreads(RunRecord run, StepReplay replay)
    {
        int ranks = RanksOfHost(run);
        StepLine line = replay.Lines[0][^1];
        (double seconds, double share) = replay.CoreWaits.MaxBy(static rank => rank.Share);
        // With one thread each there is nothing to take back.
        if (line.Threads <= 1 || HaveOwnCores(run, replay) || share < CoreWaitShare || seconds < MinSeconds) return null;
        return new Finding(
            "too-many-threads",
            $"{ranks} ranks with {line.Threads} threads each share {line.Cores} cores; their training threads waited up to {seconds:0.0} s "
            + $"for a core, {share:0%} of the time",
            "unset OMP_NUM_THREADS so that Skein divides the cores among the ranks, or set it to the number of cores per rank")
        {
            CostSeconds = seconds,
            ExpectedGain = replay.GainOfCores(),
        };
    }

    /// <summary>Cores that nobody computes on, though there is enough to do for them.</summary>
    private static Finding? IdleCores(RunRecord run, StepReplay replay)
    {
        StepLine line = replay.Lines[0][^1];
        int ranks = RanksOfHost(run), busy = ranks * line.Threads;
        double computing = replay.Lines.Min(static rank => rank.Average(static step => step.ForwardSeconds + step.BackwardSeconds));
        // The line counts logical processors, of which one thread for each physical core leaves half out.
        if (line.Threads == 0 || 3 * busy > line.Cores || computing < DividedWork) return null;
        return new Finding(
            "idle-cores",
            $"{line.Cores - busy} of {line.Cores} cores are idle: {ranks} ranks compute with {line.Threads} threads each, "
            + $"{computing * 1e3:0} ms per step",
            "unset OMP_NUM_THREADS so that the ranks use all cores, or start more ranks (--workers)")
        {
            SinceStep = replay.Lines[0][0].Step,
        };
    }

    private static int RanksOfHost(RunRecord run) => run.Recordings.CountBy(static recording => recording.Host)
        .Select(static host => host.Value).DefaultIfEmpty(run.Steps.Count).Max();

    private static bool HaveOwnCores(RunRecord run, StepReplay replay) =>
        RanksOfHost(run) * replay.Lines[0][^1].Threads <= replay.Lines[0][^1].Cores;

    public static string Rate(double bytesPerSecond) => $"{bytesPerSecond / 1e6:0.#} MB/s";
}
