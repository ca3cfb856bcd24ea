using System.Diagnostics;
using System.Globalization;
using Skein.Core.Notices;
using Skein.Core.Platform;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Implements the check of <c>skein launch</c>. It starts a program several times, each under a <see cref="LoopProbe"/>:
/// <list type="number">
/// <item>Alone, as the reference.</item>
/// <item>On all ranks, with a checkpoint on the way if the resume is compared.</item>
/// <item>Only if those two differ, alone again, as a control that tells a fault from rounding and random numbers.</item>
/// <item>Only if random numbers could hide a fault, those three runs again without them.</item>
/// <item>On all ranks, resumed from the checkpoint.</item>
/// <item>Only if that differs, on all ranks again, as a control that shows whether the program can be repeated at all.</item>
/// </list>
/// </summary>
/// <param name="ranks">The number of ranks.</param>
/// <param name="start">Runs the program with a plan on a number of ranks, and returns its failure or null.</param>
internal sealed class LoopCheckRuns(int ranks, Func<CheckPlan, int, Task<RunFailure?>> start)
{
    // After one of these steps, a counter that starts again is unlikely to be in its old phase.
    private static readonly long[] SaveSteps = [11, 7, 5, 4, 3, 2, 1];

    private TimeSpan referenceTime;
    private string? referenceFailure;

    /// <summary>Whether a resumed run is compared even if the program has no checkpoint options of its own. Default: true.</summary>
    public bool ComparesResume { get; init; } = true;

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
            SystemFiles.Current.DiscardDirectory(scratch.FullName);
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
        if (reference.Updates.Count == 0) return reference.Obstacle ?? "the program's first loop ends without a step of an optimizer";
        TracedUpdate? diverged = reference.Updates.Find(static update => !double.IsFinite(update.Loss + update.Movement));
        return diverged is null ? null : $"even on one rank, the loss or the gradient is NaN or infinite in step {diverged.Step}";
    }

    private static LoopCheckResult Report(string differs, string subject, RunDifference difference, CheckCause[] causes) =>
        new(LoopCheckResult.Differ, $"{subject} at step {difference.Step}: {difference.Description}.")
        {
            Differs = differs,
            Step = difference.Step,
            Parameters = difference.Parameters,
            Causes = causes,
        };

    // Only the program's own error is a difference from the run that has succeeded.
    private static LoopCheckResult Report(string differs, string where, RunFailure failure)
    {
        if (failure.IsRefusal) return new(LoopCheckResult.Differ, failure.Description) { Differs = differs, IsRefusal = true };
        if (!failure.IsOfProgram) return CannotJudge($"the run {where} has ended with {failure.Description}");
        return new(LoopCheckResult.Differ, $"The runs differ: the program fails only {where}, with {failure.Description}.")
        {
            Differs = differs,
            Causes = CheckCause.ExplainFailure(failure.Description, isResumed: differs == "resume"),
        };
    }

    private static RunDifference? FindBias(GradientBias bias, bool isControlIndependent)
    {
        string[] names = bias.FindParameters(isControlIndependent);
        if (names.Length == 0) return null;
        string others = names.Length > 3 ? $" and {names.Length - 3} more" : "";
        string description = $"the gradient of {string.Join(", ", names.Take(3))}{others} is off by more than the program's noise explains";
        return new RunDifference(bias.FirstStep, description, names) { Optimizer = bias.Optimizer };
    }

    private async Task<LoopCheckResult> CompareAsync(Func<string, string> createFolder)
    {
        long began = Stopwatch.GetTimestamp();
        (CheckTrace? alone, RunFailure failure) = await TraceAsync(new CheckPlan(createFolder("alone")), 1).ConfigureAwait(false);
        referenceTime = Stopwatch.GetElapsedTime(began);
        if (failure.IsRefusal) return Report("ranks", "on one rank", failure);
        if (alone is null)
        {
            return CannotJudge($"the run on one rank has ended with {failure.Description}") with { HasFailedAlone = !failure.IsLasting };
        }

        if (FindObstacle(alone) is { } obstacle) return CannotJudge(obstacle);
        referenceFailure = failure.IsOfProgram ? failure.Description : null;

        bool comparesResume = ComparesResume || alone.HasOwnCheckpoints;
        CheckPlan saving = comparesResume
            ? Repeat("ranks") with { CheckpointFolder = createFolder("checkpoints"), SaveStep = ChooseSaveStep(alone.Updates) }
            : Repeat("ranks");
        (CheckTrace? together, failure) = await TraceAsync(saving, ranks).ConfigureAwait(false);
        // The program may choose its GPU by the rank, or insist on NCCL.
        if (together is null && !failure.IsRefusal && alone.Gpus is { } gpus && ranks > gpus)
        {
            return CannotJudge($"the run {OnRanks}, which share {Plural.Count(gpus, "GPU")}, has ended with {failure.Description}; check "
                + "with one rank for each GPU, or on the CPU");
        }

        if (together is null) return Report("ranks", OnRanks, failure with { IsOfProgram = failure.IsOfProgram && ranks > 1 });

        LoopCheckResult ofRanks = await CompareRanksAsync(alone, together, Repeat).ConfigureAwait(false);
        if (ofRanks.Verdict == LoopCheckResult.Differ) return ofRanks;
        if (alone.Obstacle is not null) return CannotJudge(alone.Obstacle);
        if (!comparesResume) return ofRanks;

        if (!together.HasSaved) return CannotJudge(DescribeMissingResume());
        CheckPlan resuming = Repeat("resumed") with { CheckpointFolder = saving.CheckpointFolder };
        (CheckTrace? resumed, failure) = await TraceAsync(resuming, ranks).ConfigureAwait(false);
        if (resumed is null) return Report("resume", "after a resume", failure);
        if (await CompareResumeAsync(together, resumed, Repeat).ConfigureAwait(false) is { } ofResume) return ofResume;
        if (resumed.Updates.Count == 0) return CannotJudge(DescribeMissingResume());
        if (ofRanks.Verdict == LoopCheckResult.Unknown) return ofRanks;
        return new(LoopCheckResult.Agree, ranks > 1
            ? $"{ofRanks.Message} A run that resumes after step {resumed.FirstStep} agrees too."
            : $"The run that resumes after step {resumed.FirstStep} agrees, but with one rank only the resume is judged: pass -n 3 for the "
                + "rest.");

        CheckPlan Repeat(string name) => new(createFolder(name)) { LastStep = alone.LastStep, Cuts = alone.Cuts };
    }

    private async Task<LoopCheckResult> CompareRanksAsync(CheckTrace alone, CheckTrace together, Func<string, CheckPlan> repeat)
    {
        string agreement = $"The runs on one rank and {OnRanks} agree in {Plural.Count(alone.Updates[^1].Step, "step")}";
        if (alone.HasDropout) agreement += " without dropout";
        if (referenceFailure is not null)
        {
            agreement += $" before a failure that may only be due to a file that the check does not save ({referenceFailure})";
        }

        var comparison = new TraceComparison(alone, together);
        CheckPlan ofControl = repeat("control") with { IsControl = true };
        if (ranks == 1 || comparison.FindDifference(control: null) is null)
        {
            return await CompareResultsAsync(alone, together, ofControl, agreement).ConfigureAwait(false);
        }

        (CheckTrace? control, RunFailure failure) = await TraceAsync(ofControl, 1).ConfigureAwait(false);
        if (control is null) return CannotJudge($"the second run on one rank has ended with {failure.Description}");
        var noise = new TraceComparison(alone, control);
        GradientBias[] biases = GradientBias.Measure(alone, together, control);

        // A seeded Random repeats its numbers in the control, but gives them to other samples on several ranks.
        bool isControlIndependent = !alone.DrawsFromSystemRandom;
        bool hasWrongScale = Array.Exists(biases, bias => CheckCause.ExplainScale(bias, ranks) is not null);
        RunDifference? found = isControlIndependent || hasWrongScale ? comparison.FindDifference(noise) : null;
        if (noise.IsNoisy || !isControlIndependent)
        {
            found ??= biases.Select(bias => FindBias(bias, isControlIndependent)).FirstOrDefault(static one => one is not null);
        }

        if (found is not null && CheckCause.ExplainPasses(alone, together) is { } ofPasses)
        {
            return Report("ranks", $"The run {OnRanks} differs from one process", found, [ofPasses]);
        }

        if (found is not null) return ReportRanks(found, Array.Find(biases, bias => bias.Optimizer == found.Optimizer));
        if (!isControlIndependent)
        {
            return CannotJudge($"the numbers of System.Random could hide a difference {OnRanks}: draw with torch instead");
        }

        if (!noise.IsNoisy) return new(LoopCheckResult.Agree, $"{agreement}.");
        if (alone.HasHalfWeights) return CannotJudge($"the rounding of 16-bit weights could hide a difference {OnRanks}: check in float32");
        if (await CompareWithoutNoiseAsync(repeat, agreement).ConfigureAwait(false) is { } exact) return exact;
        bool isSensitive = biases.Length > 0 && Array.TrueForAll(biases, static bias => bias.IsSensitive);
        if (isSensitive) return new(LoopCheckResult.Agree, $"{agreement}, within the program's own random noise.");
        return CannotJudge($"the program's random numbers could hide a difference {OnRanks}") with { Causes = CheckCause.OfNoise };
    }

    /// <summary>Returns null if the program fails without its random numbers, or if some of them remain.</summary>
    private async Task<LoopCheckResult?> CompareWithoutNoiseAsync(Func<string, CheckPlan> repeat, string agreement)
    {
        (CheckTrace? alone, _) = await TraceAsync(Plan("alone"), 1).ConfigureAwait(false);
        if (alone is null || FindObstacle(alone) is not null) return null;
        (CheckTrace? together, _) = await TraceAsync(Plan("ranks"), ranks).ConfigureAwait(false);
        if (together is null) return null;
        var comparison = new TraceComparison(alone, together);
        CheckPlan ofControl = Plan("control") with { IsControl = true };
        if (comparison.FindDifference(control: null) is null)
        {
            return await CompareResultsAsync(alone, together, ofControl, $"{agreement}, without random numbers").ConfigureAwait(false);
        }

        (CheckTrace? control, _) = await TraceAsync(ofControl, 1).ConfigureAwait(false);
        if (control is null) return null;
        var noise = new TraceComparison(alone, control);
        if (noise.IsNoisy || comparison.FindDifference(noise) is not { } found) return null;
        return ReportRanks(found, Array.Find(GradientBias.Measure(alone, together, control), bias => bias.Optimizer == found.Optimizer));

        // A rejection sampler may never end.
        CheckPlan Plan(string name) => repeat($"{name}-without-noise") with { IsNoiseOff = true, Patience = 2 * referenceTime };
    }

    /// <summary>Compares the metrics of two runs whose updates agree.</summary>
    private async Task<LoopCheckResult> CompareResultsAsync(CheckTrace alone, CheckTrace together, CheckPlan ofControl, string agreement)
    {
        var agreed = new LoopCheckResult(LoopCheckResult.Agree, $"{agreement}.");
        var results = new ResultComparison(alone, together);
        if (!results.NeedsControl) return agreed;
        (CheckTrace? control, _) = await TraceAsync(ofControl, 1).ConfigureAwait(false);
        if (control is null || results.FindDifference(control) is not { } difference) return agreed;
        return new(LoopCheckResult.Differ, $"The run {OnRanks} trains as one process does, but {difference}.")
        {
            Differs = "ranks",
            Causes = [CheckCause.OfResult],
        };
    }

    private LoopCheckResult ReportRanks(RunDifference found, GradientBias? bias)
    {
        CheckCause? ofScale = bias is null || found.IsOfRate ? null : CheckCause.ExplainScale(bias, ranks);
        if (ofScale is not null)
        {
            string scale = bias!.Scale.ToString("0.00", CultureInfo.InvariantCulture);
            found = found with { Description = $"the gradients are about {scale} times those of one process" };
        }

        CheckCause[] causes = ofScale is null ? CheckCause.ExplainRanks(found) : [ofScale];
        return Report("ranks", $"The run {OnRanks} differs from one process", found, causes);
    }

    /// <summary>Returns null if the resumed run agrees with the uninterrupted one.</summary>
    private async Task<LoopCheckResult?> CompareResumeAsync(CheckTrace together, CheckTrace resumed, Func<string, CheckPlan> repeat)
    {
        var comparison = new TraceComparison(together, resumed);
        if (comparison.FindDifference(control: null, isSameSplit: true) is null) return null;

        // An unseeded generator, or a GPU's order of additions, makes any two runs differ.
        (CheckTrace? again, RunFailure failure) = await TraceAsync(repeat("again"), ranks).ConfigureAwait(false);
        if (again is null) return CannotJudge($"the second run {OnRanks} has ended with {failure.Description}");
        var noise = new TraceComparison(together, again);
        bool isRepeatable = noise.FindDifference(control: null, isSameSplit: true) is null;
        if (comparison.FindDifference(isRepeatable ? null : noise, isSameSplit: true) is not { } lost) return null;
        string subject = $"The run that resumes after step {resumed.FirstStep} differs from an uninterrupted one";
        return Report("resume", subject, lost, CheckCause.ExplainResume(lost));
    }

    /// <summary>Returns a run's trace; or else null, and the reason.</summary>
    private async Task<(CheckTrace? Trace, RunFailure Failure)> TraceAsync(CheckPlan plan, int count)
    {
        RunFailure? failure = await start(plan, count).ConfigureAwait(false);
        failure ??= new RunFailure($"exit code 0, but without training in a {nameof(DistributedLoop)}", IsOfProgram: false)
        {
            IsLasting = true,
        };
        return (CheckTrace.Read(plan.Folder, count), failure);
    }

    private static string DescribeMissingResume() => "the program's first loop has no two iterations that train, between which it could "
        + "resume: count the epochs with loop.Epochs(n), and the steps with loop.Batches(loader) or loop.Steps(n)";
}

/// <summary>How a run of a checked program has failed.</summary>
/// <param name="Description">A noun phrase, such as the exception; or the message of a refusal.</param>
/// <param name="IsOfProgram">Whether the program's code is at fault, rather than a lack of memory or time.</param>
internal sealed record RunFailure(string Description, bool IsOfProgram)
{
    /// <summary>Whether Skein has refused the program.</summary>
    public bool IsRefusal { get; init; }

    /// <summary>Whether the run has met a limit of the check, as it would the next time.</summary>
    public bool IsLasting { get; init; }
}
