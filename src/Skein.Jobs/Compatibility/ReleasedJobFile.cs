using Skein.Core.Runs;
using Skein.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Recovers the resolved values of a <c>job.json</c> from its run directory. Releases up to 347dc2e8 stored none.</summary>
/// <remarks>
/// A file without <c>resolved</c> does not say how its model read text columns. That choice is recovered from the model or a checkpoint,
/// and so only while the file is in its run directory.
/// </remarks>
internal static class ReleasedJobFile
{
    /// <summary>Adds them to the specification that was read from <paramref name="path"/>, if it is such a file.</summary>
    public static JobSpec Complete(JobSpec spec, string path, bool namesFormat)
    {
        string run = Path.GetDirectoryName(Path.GetFullPath(path))!;
        bool isInRun = Path.GetFileName(path) == RunFiles.Job && File.Exists(Path.Combine(run, RunFiles.Membership));
        if (spec is not { Resolved: null, Model: { } model }) return spec;
        if (!isInRun) return namesFormat ? KeepClassicRecipe(spec) : spec;

        // A job on the user's data has its data rules to select the released defaults, also in a copy of the file.
        if (spec.DataRules is not { } version) return spec with { Resolved = ResolvedValues.OfEarlierRelease };
        bool mayHaveProbed = spec.InitFrom is null && version == 5;
        return mayHaveProbed ? spec with { Resolved = ReleasedTextChoice.Recover(run, ResolvedJob.ModelName, model) } : spec;
    }

    // A copy of a built-in workload's file is known only by the fields that every run records.
    private static JobSpec KeepClassicRecipe(JobSpec spec)
    {
        bool isRecord = spec is { Strategy: not null, Workers: not null, Seed: not null };
        Workload? workload = Workload.All.FirstOrDefault(builtIn => builtIn.Name == spec.Workload);
        if (!isRecord || StrategyTable.IsFederated(spec.Strategy) || workload?.Recipes is not { } list) return spec;
        if (workload.Models.All(known => known.Name != spec.Model)) return spec;

        Hyperparameters classic = workload.DefaultsOf(spec.Model!);
        List<string> values = [];
        if (spec.Optimizer is null && list(spec.Model!, workload.Size).Muon is not null) values.Add($"optimizer={classic.Optimizer}");
        if (classic.WarmupSteps > 0) values.Add($"{StoredRecipe.FitsWarmup}={false}");
        return values is [] ? spec : spec with { Resolved = string.Join(',', values) };
    }
}
