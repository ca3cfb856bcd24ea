using Skein.Core.Notices;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Implements <c>skein launch --check</c>. It starts a program up to four times, each under a <see cref="LoopProbe"/>:
/// <list type="number">
/// <item>Alone, as the reference.</item>
/// <item>On all ranks, with a checkpoint on the way.</item>
/// <item>Only if those two differ, alone again, as a control that tells a fault from rounding and random numbers.</item>
/// <item>On all ranks, resumed from the checkpoint.</item>
/// </list>
/// </summary>
/// <param name="ranks">The number of ranks.</param>
/// <param name="start">Runs the program with a plan on a number of ranks, and returns its failure or null.</param>
internal sealed class LoopCheckRuns(int ranks, Func<CheckPlan, int, Task<RunFailure?>> start)
{
    // After one of these steps, a counter that starts again is unlikely to be in its old phase.
    private static readonly long[] SaveSteps = [11, 7, 5, 4, 3, 2, 1];

    private string OnRanks => $"on {Plural.Count(ranks, "rank")}";

    public static LoopCheckResult CannotJudge(string reason) => new(LoopCheckResult.Unknown, $"The check could not judge: {reason}.");

    /// <summary>Runs the check in a private temporary folder, which it then deletes.</summary>
    public async Task<LoopCheckResult> RunAsync()
    {
        DirectoryInfo scratch = Directory.CreateTempSubdirectory("skein-check-");
        try
        {
            return await CompareAsync(name => scratch.CreateSubdirectory(name).FullName).ConfigureAwait(false);
        }
        finally
        {
            scratch.Delete(recursive: true);
        }
    }

    /// <summary>Returns a step within an epoch if there is one, and early enough for the resumed run to take several more.</summary>
    private static long ChooseSaveStep(List<TracedUpdate> updates)
    {
        long[] candidates = Array.FindAll(SaveSteps, step => step <= Math.Max(1, updates[^1].Step * 3 / 4));
        return candidates.FirstOrDefault(step => FindLoop(step) == FindLoop(step + 1), candidates[0]);

        string? FindLoop(long step) => updates.Find(update => update.Step == step)?.Position is { } at ? at[..at.LastIndexOf('@')] : null;
    }

    private static string? FindObstacle(CheckTrace reference)
    {
        if (reference.Updates.Count == 0) return reference.Obstacle ?? "the program's first loop ends without a call of loop.Step(loss)";
        TracedUpdate? diverged = reference.Updates.Find(static update => !double.IsFinite(update.Loss + update.Movement));
        return diverged is null ? null : $"even on one rank, the loss or the gradient is NaN or infinite in step {diverged.Step}";
    }

    private static LoopCheckResult Report(string differs, string message, RunDifference? difference) => new(LoopCheckResult.Differ, message)
    {
        Differs = differs,
        Step = difference?.Step,
        Parameters = difference?.Parameters ?? [],
        Causes = differs == "ranks" ? CheckCause.OfRanks : CheckCause.OfResume,
    };

    // Only the program's own error is a difference from the run that has succeeded.
    private static LoopCheckResult Report(string differs, string where, RunFailure failure)
    {
        if (!failure.IsOfProgram) return CannotJudge($"the run {where} has ended with {failure.Description}");
        string message = $"The runs differ: the program fails only {where}, with {failure.Description}.";
        LoopCheckResult result = Report(differs, message, difference: null);
        // An error about the ranks comes from Skein, and has its own remedy, which the usual causes would bury.
        return failure.Description.Contains(" rank", StringComparison.Ordinal) ? result with { Causes = [] } : result;
    }

    private async Task<LoopCheckResult> CompareAsync(Func<string, string> createFolder)
    {
        (CheckTrace? alone, RunFailure failure) = await TraceAsync(new CheckPlan(createFolder("alone")), 1).ConfigureAwait(false);
        if (alone is null) return CannotJudge($"the run on one rank has ended with {failure.Description}");
        if (FindObstacle(alone) is { } obstacle) return CannotJudge(obstacle);

        string checkpoints = createFolder("checkpoints");
        CheckPlan saving = Repeat("ranks") with { CheckpointFolder = checkpoints, SaveStep = ChooseSaveStep(alone.Updates) };
        (CheckTrace? together, failure) = await TraceAsync(saving, ranks).ConfigureAwait(false);
        if (together is null) return Report("ranks", OnRanks, failure with { IsOfProgram = failure.IsOfProgram && ranks > 1 });

        var comparison = new TraceComparison(alone, together);
        TraceComparison? noise = null;
        if (ranks > 1 && comparison.FindDifference(control: null) is not null)
        {
            (CheckTrace? control, failure) = await TraceAsync(Repeat("control") with { IsControl = true }, 1).ConfigureAwait(false);
            if (control is null) return CannotJudge($"the second run on one rank has ended with {failure.Description}");
            noise = new TraceComparison(alone, control);
            if (comparison.FindDifference(noise) is { } found)
            {
                return Report("ranks", $"The run {OnRanks} differs from one process at step {found.Step}: {found.Description}.", found);
            }
        }

        if (alone.Obstacle is not null) return CannotJudge(alone.Obstacle);
        if (!together.HasSaved) return CannotJudge(DescribeMissingResume());
        (CheckTrace? resumed, failure) = await TraceAsync(Repeat("resumed") with { CheckpointFolder = checkpoints }, ranks)
            .ConfigureAwait(false);
        if (resumed is null) return Report("resume", "after a resume", failure);
        if (new TraceComparison(together, resumed).FindDifference(control: null, isSameSplit: true) is { } lost)
        {
            string ofRanks = noise?.IsNoisy == true ? "Random numbers hide whether the ranks agree, and" : "The ranks agree, but";
            string subject = $"{ofRanks} the run that resumes after step {resumed.FirstStep} differs from an uninterrupted one";
            return Report("resume", $"{subject} at step {lost.Step}: {lost.Description}.", lost);
        }

        if (resumed.Updates.Count == 0) return CannotJudge(DescribeMissingResume());
        return noise?.IsNoisy == true ? ReportNoise(alone) : ReportAgreement(alone.Updates[^1].Step, resumed.FirstStep);

        CheckPlan Repeat(string name) => new(createFolder(name)) { LastStep = alone.LastStep, Cuts = alone.Cuts };
    }

    /// <summary>Returns a run's trace; or else null, and the reason.</summary>
    private async Task<(CheckTrace? Trace, RunFailure Failure)> TraceAsync(CheckPlan plan, int count)
    {
        RunFailure? failure = await start(plan, count).ConfigureAwait(false);
        failure ??= new RunFailure($"exit code 0, but without training in a {nameof(DistributedLoop)}", IsOfProgram: false);
        return (CheckTrace.Read(plan.Folder, count), failure);
    }

    private static string DescribeMissingResume() => "the program's first loop has no two iterations that train, between which it could "
        + "resume: count the epochs with loop.Epochs(n), and the steps with loop.Batches(loader) or loop.Steps(n)";

    private LoopCheckResult ReportNoise(CheckTrace alone)
    {
        string cause = alone.HasHalfWeights ? "the rounding of 16-bit weights" : "the program's random numbers";
        string remedy = alone.HasHalfWeights ? ": check the model in float32" : "";
        LoopCheckResult result = CannotJudge($"the resumed run agrees, but {cause} could hide a small difference {OnRanks}{remedy}");
        return alone.HasHalfWeights ? result : result with { Causes = CheckCause.OfNoise };
    }

    private LoopCheckResult ReportAgreement(long steps, long savedStep) => new(LoopCheckResult.Agree, ranks > 1
        ? $"The runs agree in {steps} steps: alone, {OnRanks}, and resumed after step {savedStep}."
        : $"The run that resumes after step {savedStep} agrees, but with one rank only the resume is judged: pass -n 3 for the rest.");
}

/// <summary>How a run of a checked program has failed.</summary>
/// <param name="Description">A noun phrase, such as the exception.</param>
/// <param name="IsOfProgram">Whether the program's code is at fault, rather than a lack of memory or time.</param>
internal sealed record RunFailure(string Description, bool IsOfProgram);
