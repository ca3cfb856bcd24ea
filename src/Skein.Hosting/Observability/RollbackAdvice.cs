using System.Text.Json;

namespace Skein.Hosting.Observability;

/// <summary>Words the way through a spike: return to a checkpoint before it, and skip the batches around its start.</summary>
/// <remarks>
/// The loss of a step shows the updates before it, and momentum delays the effect of a bad batch further. The skipped range therefore
/// starts before the rise. It covers at most 300 steps, and less in a short run.
/// </remarks>
internal static class RollbackAdvice
{
    private const int MinMargin = 2, LargestMargin = 100;
    private const int StepsPerMargin = 20;

    /// <summary>Returns the finding with the rollback at the end of its remedy. A task without batches has none.</summary>
    public static Finding AddTo(Finding finding, RunRecord run, LossSpike spike)
    {
        if (!StepPlan.Read(run.Configuration).HasBatches || spike.First <= MinMargin) return finding;
        return finding with { Remedy = $"{finding.Remedy}; {Describe(run, spike)}" };
    }

    private static string Describe(RunRecord run, LossSpike spike)
    {
        bool isProgram = run.Text("skein_version") is not null && !File.Exists(Path.Combine(run.Directory, RunFiles.Job));
        if (isProgram) return $"to roll back, resume from a checkpoint before step {spike.First - 1}";

        if (RunsOnFunctions(run)) return $"a job on --functions cannot roll back, so a new run is needed: {DescribeLowerRate(run)}";

        // A job that prunes refuses to skip steps.
        bool canSkip = RunReader.ReadObject(run.Directory, RunFiles.Job).Number("sparsity") is null;
        long margin = Math.Clamp(spike.First / StepsPerMargin, MinMargin, LargestMargin);
        long first = spike.First - margin;
        long last = Math.Min(spike.Last, spike.First + (2 * margin) - 1);
        IEnumerable<StoredStep> current = ListCheckpoints(run).ExceptBy(ListSuperseded(run), static saved => saved.Step);
        StoredStep[] earlier = [.. current.Where(saved => saved.Step < spike.First).OrderBy(static saved => saved.Step)];
        if (earlier.Length == 0)
        {
            string problem = $"no checkpoint from before step {spike.First} is left, so a new run is needed";
            string skipping = canSkip ? $", or --skip-steps {first}:{last} to skip those batches" : "";
            return $"{problem}: {DescribeLowerRate(run)}{skipping}";
        }

        // The checkpoint just before the rise has the weights that gave the first high loss.
        StoredStep checkpoint = earlier.LastOrDefault(saved => saved.Step < spike.First - 1) ?? earlier[^1];
        bool isUnchecked = checkpoint.Place is not null && !Directory.Exists(checkpoint.Place);
        string caveat = isUnchecked ? $"if {checkpoint.Place} no longer has step {checkpoint.Step}, name an earlier checkpoint; " : "";
        if (!canSkip)
        {
            string slower = FormatCommand(run, checkpoint, FindLowerRate(run) is { } rate ? ["--learning-rate", rate] : []);
            return $"{caveat}to roll back with a lower learning rate, stop the job and run this command: {slower}";
        }

        string command = FormatCommand(run, checkpoint, ["--skip-steps", $"{Math.Max(first, checkpoint.Step + 1)}:{last}"]);
        return $"{caveat}to roll back and skip those batches, stop the job and run this command ({DescribeLowerRate(run)}): {command}";
    }

    private static bool RunsOnFunctions(RunRecord run) =>
        run.Configuration.ValueKind == JsonValueKind.Object
        && run.Configuration.TryGetProperty("on_functions", out JsonElement value) && value.ValueKind == JsonValueKind.True;

    private static string FormatCommand(RunRecord run, StoredStep checkpoint, string[] remedy)
    {
        string directory = run.Origin?.Url ?? Path.TrimEndingDirectorySeparator(run.Directory);
        string folder = checkpoint.Place ?? $"{directory}/{RunFiles.CheckpointFolder}";
        List<string> words = ["skein", "train", "--config", $"{directory}/{RunFiles.Job}", "--run-dir", directory];
        if (checkpoint.Place is not null) words.AddRange("--checkpoint-dir", folder);
        words.AddRange("--resume-from", $"{folder}/step-{checkpoint.Step:D8}");
        words.AddRange(remedy);
        if (run.Origin?.Endpoint is { } endpoint) words.AddRange("--s3-endpoint", endpoint);
        return string.Join(' ', words.Select(static word => ShellWord.Quote(word)));
    }

    private static string DescribeLowerRate(RunRecord run) =>
        FindLowerRate(run) is { } rate ? $"add --learning-rate {rate} to lower the rate" : "add --learning-rate to lower the rate";

    // The job's own messages advise the recorded rate. A program records none.
    private static string? FindLowerRate(RunRecord run)
    {
        double? rate = run.Configuration.Number("rate_after_divergence") ?? run.Configuration.Number("learning_rate") / 2;
        return rate is null ? null : FormattableString.Invariant($"{rate:g2}");
    }

    private static IEnumerable<StoredStep> ListCheckpoints(RunRecord run)
    {
        foreach (long step in run.Origin?.ListCheckpoints() ?? []) yield return new(step, null);
        foreach (RunTimeline.SavedStep saved in RunTimeline.Checkpoints(run.Directory))
        {
            if (saved.State == RunTimeline.SavedState.Kept) yield return new(saved.Step, null);
            if (saved.State != RunTimeline.SavedState.Elsewhere) continue;
            bool isListed = saved.Place == $"{run.Origin?.Url}/{RunFiles.CheckpointFolder}";
            bool isDeleted = Directory.Exists(saved.Place) && !Directory.Exists(Path.Combine(saved.Place, $"step-{saved.Step:D8}"));
            if (!isListed && !isDeleted) yield return new(saved.Step, saved.Place);
        }
    }

    // After an earlier rollback, checkpoints of the abandoned steps may remain. The log shows them by a later save of a lower step.
    private static IEnumerable<long> ListSuperseded(RunRecord run)
    {
        IEnumerable<StoredStep> latestFirst = RunReader.ReadLog<StoredStep>(run.Directory, RunFiles.CheckpointLog).Reverse();
        long lowest = long.MaxValue;
        foreach (long step in latestFirst.Select(static saved => saved.Step).Distinct())
        {
            if (step > lowest) yield return step;
            else lowest = step;
        }
    }

    /// <summary>A checkpoint's step, and its <c>--checkpoint-dir</c> unless it is in the run directory.</summary>
    private sealed record StoredStep(long Step, string? Place);
}
