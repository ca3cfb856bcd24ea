namespace Skein.Hosting.Observability;

/// <summary>Finds runs that ended early, and the parts of a run that its files say nothing about.</summary>
internal static class CompletionChecks
{
    private const double StaleSeconds = 30;

    /// <summary>Returns the error that the run's status records; null if there is none.</summary>
    public static Finding? Failed(RunRecord run) => !HasSummary(run) && RunEnding.Read(run.Directory) is { IsFailure: true } ending
        ? new Finding("failed", Notice.Printable(ending.Message ?? "no reason is recorded"), "remove that cause, and run the job again")
        : null;

    /// <summary>Returns a finding if the run ended before its last step and has lost steps; else null.</summary>
    /// <param name="run">The run.</param>
    /// <param name="leftOut">Receives a note if it stopped early without losing any.</param>
    public static Finding? Interrupted(RunRecord run, Action<string> leftOut)
    {
        if (run.Rounds.Count > 0 && !HasSummary(run) && RunEnding.Read(run.Directory) is not null)
        {
            leftOut($"the run has not finished: it was stopped after round {run.Rounds[^1].Round}");
        }

        if (run.Steps.Count == 0 || run.Text("skein_version") is null || HasSummary(run) || !HasEnded(run)) return null;
        long step = run.Steps.Values.Max(static lines => lines[^1].Step!.Value);
        long saved = RunTimeline.Checkpoints(run.Directory)
            .LastOrDefault(static checkpoint => checkpoint.State is RunTimeline.SavedState.Kept or RunTimeline.SavedState.Elsewhere)
                ?.Step ?? 0;
        // A killed process may not have written its last lines, so a checkpoint can be later than they are.
        if (saved >= step)
        {
            leftOut($"the run has not finished: it stopped with a checkpoint of step {saved}, from which --resume continues");
            return null;
        }

        return new Finding(
            "interrupted",
            $"the run ended after step {step} without finishing or reporting an error, as after SIGTERM, Ctrl+C or a kill; "
            + (saved == 0 ? "no checkpoint is recorded" : $"its last checkpoint is of step {saved}, so {step - saved} steps are lost"),
            saved == 0
                ? "start it again with --checkpoint-every, and allow enough time to save after SIGTERM (--grace)"
                : "continue with --resume, and allow enough time to save after SIGTERM (--grace)")
        {
            SinceStep = saved + 1,
        };
    }

    /// <summary>Says why a study, or a run that was stopped at once, has no steps; null for any other directory.</summary>
    public static string? DescribeMissingSteps(RunRecord run)
    {
        if (StudyFiles.IsStudy(run.Directory)) return $"a study has no steps of its own: diagnose a trial, such as its {RunFiles.Trial(0)}";
        return RunEnding.Read(run.Directory) is null ? null : "the run was stopped before its first step";
    }

    /// <summary>Describes the ranks whose health cannot be judged from this host and directory.</summary>
    public static IEnumerable<string> Unjudged(RunRecord run)
    {
        int expected = run.Recordings.Select(static rank => rank.WorldSize).DefaultIfEmpty().Max();
        int[] absent = [.. Enumerable.Range(0, expected).Except(run.Recordings.Select(static rank => rank.Rank))];
        // An elastic job's processes keep their numbers when others leave.
        if (run.Recordings.Count < expected)
        {
            yield return $"there are no readable files of rank {RankList.Format(absent)}: "
                + "if they ran on other hosts, copy their run directories into this one";
        }

        if (HasSummary(run)) yield break;
        ILookup<bool, FlightRecording> byIsLocal = run.Recordings.Where(static rank => rank.Ending is null && !rank.IsRunning)
            .ToLookup(static rank => rank.Host == Environment.MachineName);
        if (byIsLocal.Contains(true))
        {
            yield return $"rank {byIsLocal[true].ListRanks()} exited without leaving the job: a signal may have ended it";
        }

        FlightRecording[] remote = [.. byIsLocal[false].OrderBy(static rank => rank.Alive)];
        if (remote.Length == 0) yield break;
        long latest = run.Recordings.Max(static rank => rank.Alive);
        FlightRecording[] stale = [.. remote.Where(rank => (latest - rank.Alive) / 1e9 >= StaleSeconds)];
        if (stale.Length > 0)
        {
            yield return $"the heartbeats of rank {stale.ListRanks()} on {stale.ListHosts()} end {(latest - stale[^1].Alive) / 1e9:0} s "
                + "before the others': they are frozen or lost, or their files here are out of date";
        }

        yield return $"whether rank {remote.ListRanks()} is still running cannot be seen from this host: run skein diagnose on "
            + remote.ListHosts();
    }

    private static bool HasSummary(RunRecord run) => File.Exists(Path.Combine(run.Directory, RunFiles.Summary));

    private static bool HasEnded(RunRecord run) => !run.Recordings.Any(static rank => rank.Ending is null && rank.IsRunning)
        && (File.Exists(Path.Combine(run.Directory, RunFiles.Lock))
            ? !RunDirectoryLock.IsHeld(run.Directory)
            : RunState.Read(run.Directory).Phase != RunPhase.Running);
}
