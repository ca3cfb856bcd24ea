namespace Skein.Hosting.Observability;

/// <summary>Explains why a run is slow, hung or failed, from the files in its run directory. Reports nothing for a healthy run.</summary>
/// <remarks>
/// Ranks are compared by their working time, excluding waits for other ranks. Hosts' clocks may differ, so timestamps are aligned by the
/// collectives that the ranks ran together. A finding's expected gain comes from replaying the measured steps without its delay. For
/// <c>busy-core</c> it is an estimate over the whole run, because the wait for a core is not recorded per step. The command notes on
/// standard error if it could not read a flight recorder file, or found the whole host overloaded.
/// The loss and memory are checked over the whole run; speed and the agreement of the ranks over the latest steps of a long one.
/// In an elastic run, only the steps since the last change of workers are analysed. A pipeline stage that is slow from the start is not
/// detected, because each stage is compared with its own first steps.
/// Among the causes, <c>missing-collective</c> is a deadlock in which a rank skipped a collective, and <c>mismatched-collective</c> means
/// different calls, sizes or types. A <c>stopped-process</c> was suspended for seconds, as by a debugger, and a <c>lost-process</c> exited
/// without an error. An <c>interrupted</c> run ended early and lost steps. <c>dead-store</c> means that no rank reaches the rendezvous
/// store, and <c>cut-off</c> that one rank of an elastic job does not. <c>odd-loss</c> is a rank whose loss is consistently at least double
/// the others', and <c>bad-batch</c> a spike of one rank in a single step. <c>replica-drift</c> comes from <c>--verify-replicas</c>. A
/// <c>poisoned-client</c> sends updates that are many times larger than the others', and the finding's rank is that client.
/// <c>failed</c> quotes the error in <c>status.json</c>, if no other cause explains the run's end.
/// Speed is judged from the last 20,000 steps, or about 100 with 1,024 ranks. At most 131,072 calls are read from the flight recorders, but
/// at least 64 of each rank. <c>skein recorder --json</c> reads all calls, which can take gigabytes of memory.
/// </remarks>
internal static class Diagnosis
{
    /// <summary>Diagnoses a live or finished run.</summary>
    /// <param name="directory">The run's folder.</param>
    /// <param name="leftOut">
    /// Receives notes on what the diagnosis could not cover: an unreadable recorder, or overloaded or unreachable hosts.
    /// A run without findings is known to be healthy only if there is no note.
    /// </param>
    /// <returns>The problems found, most likely cause first; empty for a healthy run.</returns>
    /// <exception cref="DirectoryNotFoundException">There is no such folder.</exception>
    /// <exception cref="InvalidDataException">It has neither flight recorders nor metrics.</exception>
    public static IReadOnlyList<Finding> Of(string directory, Action<string>? leftOut = null) =>
        Examine(RunRecord.Read(directory, leftOut), leftOut);

    internal static IReadOnlyList<Finding> Examine(RunRecord run, Action<string>? leftOut)
    {
        string directory = run.Directory;
        if (run.Recordings.Count == 0 && run.Steps.Count == 0 && run.Rounds.Count == 0)
        {
            if (CompletionChecks.Failed(run) is { } early) return [early];
            if (CompletionChecks.DescribeMissingSteps(run) is { } reason)
            {
                leftOut?.Invoke(reason);
                return [];
            }

            throw new InvalidDataException(
                $"{directory} is not a run directory: it has neither flight recorders (rank-N.recorder) nor metrics ({RunFiles.Metrics})");
        }

        Finding[] found = [.. EndChecks.Find(run), .. ClientChecks.Find(run.Rounds)];
        List<string> notes = [];
        if (found.Length == 0 && CompletionChecks.Failed(run) is { } failed) found = [failed];
        if (found.Length == 0 && CompletionChecks.Interrupted(run, notes.Add) is { } interrupted) found = [interrupted];
        StepReplay? replay = StepReplay.Of(run);
        (Finding Finding, LossSpike Steps)? spike = LossChecks.Find(run);
        // Without other ranks to compare, a rise that ends in NaN does not point to a bad batch.
        bool hasDiverged = spike?.Finding.Cause == LossChecks.DivergingLoss
            || (run.Steps.Count == 1 && Array.Exists(found, static end => end.Cause == "non-finite-loss"));
        Finding[] slow = replay is null
            ? []
            : [.. AgreementChecks.Find(replay), .. SpeedChecks.Find(run, replay), .. TrendChecks.Find(run, replay, hasDiverged)];
        if (spike is { } high) slow = [.. slow, RollbackAdvice.AddTo(high.Finding, run, high.Steps)];
        if (run.Gradients.Find() is { } odd) found = [.. found, odd];
        if (OutcomeChecks.Find(run) is { } outcome && !Array.Exists(found, static end => end.Cause == "non-finite-loss"))
        {
            long? since = Array.Find(slow, trend => trend.Cause == outcome.Cause)?.SinceStep;
            if (outcome.Cause == spike?.Finding.Cause) outcome = RollbackAdvice.AddTo(outcome, run, spike.Value.Steps);
            found = [.. found, outcome with { SinceStep = since }];
        }

        if (found.Length + slow.Length == 0)
        {
            notes.AddRange(CompletionChecks.Unjudged(run));
            if (replay is not null && SpeedChecks.SharedCores(replay) is { } remark) notes.Add(remark);
            if (replay is not null && new CommunicationCheck(run, replay).DescribeDoubt() is { } doubt) notes.Add(doubt);
            if (OutcomeChecks.DescribeStall(run) is { } stall) notes.Add(stall);
            if (OutcomeChecks.DescribeMissingScore(run) is { } unscored) notes.Add(unscored);
            if (replay is null && run.Rounds.Count == 0) notes.Add("too few steps are recorded to judge speed, memory and loss");
            foreach (string note in notes) leftOut?.Invoke(note);
        }

        // The time that ranks spent waiting for a missing rank says nothing about their speed.
        return [.. found, .. slow.Where(slow => !Array.Exists(found, end => end.Rank == slow.Rank && end.Cause == slow.Cause))];
    }
}
