using System.Text.RegularExpressions;

namespace Skein.Hosting.Observability;

/// <summary>Finds why ranks wait for each other, or have ended before their time.</summary>
internal static partial class EndChecks
{
    // Ranks wait for each other all the time, and now and then for seconds.
    public const double LongWait = 2;

    /// <summary>The words of recorders for a rank that has done all that it was to do.</summary>
    public const string RecorderFarewell = "left the job";

    private const string BadDisk =
        "check the kernel log (dmesg) and the disk's health (smartctl -a); back up its contents, and write to another disk (--run-dir, "
        + "--checkpoint-dir)";

    // By the words that the system has for them.
    private static readonly (string Words, string Cause, string Remedy)[] DiskErrors =
    [
        ("No space left on device", "full-disk",
            "free up disk space, keep fewer checkpoints (--keep N), or write them elsewhere (--checkpoint-dir)"),
        ("Input/output error", "failing-disk", BadDisk),
        ("Read-only file system", "failing-disk", BadDisk),
    ];

    public static IEnumerable<Finding> Find(RunRecord run)
    {
        if (Anomaly(run) is { } anomaly) return [anomaly];
        Finding? diverged = NonFiniteLoss(run, out bool wentOn);
        if (diverged is not null && !wentOn) return [diverged];
        Finding? store = StoreChecks.Find(run), cutOff = store?.Rank is null ? null : store;
        // What a run has outlived does not explain its end.
        return End(run, store).Concat(new[] { diverged, DiskError(run.LogLines()), cutOff }.OfType<Finding>())
            .DistinctBy(static found => (found.Cause, found.CostSeconds));
    }

    private static IEnumerable<Finding> End(RunRecord run, Finding? store)
    {
        if (Drift(run) is { } drift) return [drift];
        if (DiskError(run.Recordings.Select(static rank => (rank.Rank, rank.Ending ?? ""))) is { } disk) return [disk];
        if (store is { Rank: null }) return [store];
        if (OwnError(run) is { } error) return [error];
        // A rank that the launcher ended because it never came, has said nothing either.
        Finding[] waits = [.. OpenCollective.Find(run.Recordings).Select(open => Explain(open, run)).OfType<Finding>().Take(1)];
        if (waits.Length > 0) return waits;
        return (Silent(run) ?? MessageChecks.Find(run.Recordings)) is { } absent ? [absent] : Pauses(run);
    }

    /// <summary>Returns what --detect-anomaly has found.</summary>
    private static Finding? Anomaly(RunRecord run)
    {
        (FlightRecording rank, Match match) = run.Recordings
            .Select(static rank => (rank, FirstNonFinite().Match(rank.Ending ?? ""))).FirstOrDefault(static rank => rank.Item2.Success);
        return rank is null
            ? null
            : new Finding(
                "non-finite-loss", match.Groups["what"].Value,
                "inspect these samples and this layer for a logarithm or square root of 0 or a division by 0, or lower the learning rate")
            {
                Rank = rank.Rank,
                SinceStep = long.Parse(match.Groups["step"].ValueSpan, CultureInfo.InvariantCulture),
            };
    }

    /// <summary>Returns what --verify-replicas has found.</summary>
    private static Finding? Drift(RunRecord run)
    {
        Match? match = run.Recordings.Select(static rank => DifferentReplica().Match(rank.Ending ?? ""))
            .FirstOrDefault(static match => match.Success);
        return match is null
            ? null
            : new Finding(
                "replica-drift", match.Groups["what"].Value,
                "resume from an earlier checkpoint; if the same rank drifts again, replace its machine; otherwise look for code that "
                + "modifies the parameters on only one rank")
            {
                Rank = int.TryParse(match.Groups["rank"].ValueSpan, CultureInfo.InvariantCulture, out int rank) ? rank : null,
                SinceStep = long.Parse(match.Groups["step"].ValueSpan, CultureInfo.InvariantCulture),
            };
    }

    private static Finding? NonFiniteLoss(RunRecord run, out bool wentOn)
    {
        wentOn = false;
        (int Rank, StepLine Line)[] lines =
        [
            .. run.Steps.SelectMany(static rank => rank.Value.Select(step => (Rank: rank.Key, Line: step)))
                .Where(static entry => entry.Line is { HasLoss: true, Loss: null } || !entry.Line.OwnLossIsFinite),
        ];
        // The ranks' own lines cover only the end of a long run.
        IEnumerable<long> ofWholeRun = run.Losses.Where(static point => double.IsNaN(point.Value)).Select(static point => point.Step);
        long[] steps = [.. ofWholeRun.Take(1), .. lines.Select(static entry => entry.Line.Step!.Value)];
        if (steps.Length == 0) return null;
        long step = steps.Min();
        wentOn = lines.Where(entry => entry.Line.Step == step).All(entry => run.Steps[entry.Rank][^1].Step != step);
        int[] own = [.. lines.Where(entry => entry.Line.Step == step && !entry.Line.OwnLossIsFinite).Select(static entry => entry.Rank)];
        bool isCommon = own.Length == 0 || own.Length == run.Steps.Count;
        // No update precedes the first step.
        string remedy = "check that step's samples for NaN, infinity or out-of-range labels";
        if (step > 1) remedy = $"{OutcomeChecks.AdviseOnInstability(run)}; also {remedy}";
        var finding = new Finding(
            "non-finite-loss",
            $"the loss is NaN or infinite from step {step} on, starting on {(isCommon ? "every rank" : $"rank {RankList.Format(own)}")}",
            remedy)
        {
            Rank = own.Length == 1 && !isCommon ? own[0] : null,
            SinceStep = step,
        };
        return RollbackAdvice.AddTo(finding, run, new(step, step));
    }

    private static Finding? DiskError(IEnumerable<(int Rank, string Line)> said)
    {
        foreach ((int rank, string line) in said)
        {
            (_, string? cause, string remedy) =
                Array.Find(DiskErrors, error => line.Contains(error.Words, StringComparison.Ordinal));
            if (cause is not null) return new Finding(cause, $"rank {rank} could not read or write: {line.Trim()}", remedy) { Rank = rank };
        }

        return null;
    }

    private static Finding? OwnError(RunRecord run)
    {
        // The others tell of this one's end, and not of an error of their own.
        FlightRecording? first = run.Recordings.Where(static recording => Error().IsMatch(recording.Ending ?? ""))
            .MinBy(static recording => recording.Alive);
        return first is null
            ? null
            : new Finding(
                "error", $"rank {first.Rank} failed first, with this error: {first.Ending}",
                $"see {RunFiles.RankLog(first.Rank)}; the other ranks stopped because this one failed")
            { Rank = first.Rank };
    }

    private static Finding? Explain(OpenCollective open, RunRecord run)
    {
        string calls = open.Describe(run.Recordings);
        if (open.IsMismatch && open.LeftOut is null)
        {
            int[] odd =
            [
                .. open.Entered.GroupBy(static entry => entry.Value.Description, static entry => entry.Key)
                    .MinBy(static same => same.Count())!,
            ];
            return new Finding(
                "mismatched-collective", calls, "call the same collectives in the same order and with the same sizes on every rank")
            {
                Rank = odd.Length == 1 && open.Entered.Count > 2 ? odd[0] : null,
            };
        }

        double waited = open.WaitedSeconds(run.Recordings);
        if (open.LeftOut is (int rank, { } call))
        {
            return new Finding(
                "missing-collective", calls,
                $"rank {rank} must also make the call at {call.Site}: look for a condition there that differs between ranks")
            {
                Rank = rank,
                CostSeconds = waited,
            };
        }

        // Whoever was missing where this began has kept the others waiting, or has waited for one who was missing too and does not run.
        FlightRecording[] missing = [.. run.Recordings.Where(recording => open.Missing.ContainsKey(recording.Rank))];
        if (missing is not [var late, ..] || waited < LongWait || missing.Any(rank => Silence(rank, run) >= LongWait)) return null;
        string state = late.IsRunning ? "it is running, but does not" : "it was alive while the others waited, but did not";
        return new Finding(
            "missing-collective", calls,
            $"check what rank {late.Rank} does after {open.Missing[late.Rank]?.Site ?? "joining the job"}: {state} "
            + $"reach the next collective (process {late.ProcessId} on {late.Host})")
        {
            Rank = late.Rank,
            CostSeconds = waited,
        };
    }

    /// <summary>A rank that did not run any more, or was gone, when the others ended.</summary>
    private static Finding? Silent(RunRecord run)
    {
        bool othersFailed = run.Recordings.Any(static recording => recording.Ending is { } ending && ending != RecorderFarewell);
        FlightRecording? silent = run.Recordings
            .Where(recording => recording.Ending is null && (recording.IsRunning ? Silence(recording, run) >= LongWait : othersFailed))
            .OrderByDescending(recording => SaidOf(recording, run).Any()).ThenBy(static recording => recording.Alive).FirstOrDefault();
        if (silent is null) return null;
        string said = SaidOf(silent, run).FirstOrDefault() is { } ending ? $"; other ranks reported: {ending}" : "";
        // Survivors that have seen it die stay to save, so their later heartbeats do not show that it was frozen.
        bool wasSeenToDie = SaidOf(silent, run).Any(static ending => ending.Contains("died or was killed", StringComparison.Ordinal));
        bool isFrozen = silent.IsRunning || (Silence(silent, run) >= 2 * LongWait && !wasSeenToDie)
            || SaidOf(silent, run).Any(static ending => ending.Contains("does not answer", StringComparison.Ordinal));
        Finding found = isFrozen
            ? new Finding(
                "stopped-process", $"rank {silent.Rank} has been frozen for the last {Seconds(Silence(silent, run))}{said}",
                $"if process {silent.ProcessId} on {silent.Host} still exists, resume it (kill -CONT); check whether a debugger, Ctrl+Z or "
                + "a paused container stopped it")
            {
                Rank = silent.Rank,
                CostSeconds = Silence(silent, run),
            }
            : new Finding(
                "lost-process", $"rank {silent.Rank} exited without reporting an error, so it was probably killed{said}",
                "check whether the out-of-memory killer (see dmesg), a scheduler or a time limit killed it")
            { Rank = silent.Rank };
        return AddSilentHosts(found, silent, run);
    }

    /// <summary>Names the hosts whose ranks all fell silent together with the given rank, as when a rack loses power.</summary>
    private static Finding AddSilentHosts(Finding found, FlightRecording silent, RunRecord run)
    {
        // Without a later heartbeat elsewhere, their launchers may just have ended them with the job.
        if (Silence(silent, run) < 2 * LongWait) return found;
        FlightRecording[] lost =
            [.. run.Recordings.GroupBy(static rank => rank.Host).Where(host => host.All(FellSilentToo)).SelectMany(static host => host)];
        if (lost.Length < 2 || !lost.Contains(silent)) return found;
        return found with
        {
            Evidence = $"all ranks of {lost.ListHosts()} (rank {lost.ListRanks()}) fell silent together; {found.Evidence}",
            Remedy = "check the power and network of those hosts, and whether a scheduler preempted or paused them",
        };

        bool FellSilentToo(FlightRecording rank) => rank.Ending is null && Math.Abs((rank.Alive - silent.Alive) / 1e9) < LongWait;
    }

    private static IEnumerable<string> SaidOf(FlightRecording silent, RunRecord run) => run.Recordings
        .Select(static recording => recording.Ending).OfType<string>()
        .Where(ending => ending.StartsWith($"rank {silent.Rank} ", StringComparison.Ordinal));

    // All have gone on, but have waited for one.
    private static IEnumerable<Finding> Pauses(RunRecord run) => run.Recordings
        .Where(recording => recording.PauseSeconds >= LongWait)
        .Where(recording => !run.Recordings.Any(other => other != recording && Overlap(recording, other)))
        .Select(static recording => new Finding(
            "stopped-process", $"rank {recording.Rank} was frozen for {Seconds(recording.PauseSeconds)} while the other ranks kept running",
            "check whether a debugger, a paused container or a virtual machine migration stopped it")
        {
            Rank = recording.Rank,
            CostSeconds = recording.PauseSeconds,
        });

    // What stands still everywhere at once is the machine.
    private static bool Overlap(FlightRecording one, FlightRecording other) =>
        other.PauseSeconds > one.PauseSeconds / 2 && Math.Abs(other.PauseBegan - one.PauseBegan) < one.PauseSeconds * 1e9;

    private static double Silence(FlightRecording recording, RunRecord run) =>
        (run.Recordings.Max(static other => other.Alive) - recording.Alive) / 1e9;

    private static string Seconds(double seconds) => $"{seconds:0.0} s";

    [GeneratedRegex(@"^NonFiniteValueException: (?<what>.* step (?<step>\d+) .*)$")]
    private static partial Regex FirstNonFinite();

    [GeneratedRegex(@"^ReplicaMismatchException: (?<what>(rank (?<rank>\d+) )?.*? after step (?<step>\d+).*)$")]
    private static partial Regex DifferentReplica();

    [GeneratedRegex(@"^\w+(Exception|Error): ")]
    private static partial Regex Error();
}
