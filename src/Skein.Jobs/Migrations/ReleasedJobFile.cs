using Skein.Data.Migrations;
using Skein.Workloads.Migrations;

namespace Skein.Jobs.Migrations;

/// <summary>Brings the <c>job.json</c> of an earlier release into today's form.</summary>
/// <remarks>
/// Releases up to 347dc2e8 stored no <c>resolved</c>, so their files do not say how a model read text columns. That choice is recovered
/// from the model or a checkpoint, and so only while the file is in its run directory.
/// </remarks>
internal static class ReleasedJobFile
{
    /// <summary>Completes the specification that was read from <paramref name="path"/>, if it is such a file.</summary>
    public static JobSpec Complete(JobSpec spec, string path)
    {
        // Up to 0.6.0, this was another name for mixed precision.
        if (spec.Precision == "fp16") spec = spec with { Precision = PrecisionSettings.MixedFloat16 };
        if (spec is not { Resolved: null, Model: { } model }) return spec;
        string run = Path.GetDirectoryName(Path.GetFullPath(path))!;
        bool isInRun = Path.GetFileName(path) == RunFiles.Job && File.Exists(Path.Combine(run, RunFiles.Membership));

        // A job on the user's data is known by its data rules, also in a copy of the file.
        if (spec.DataRules is not { } version) return isInRun ? spec with { Resolved = EarlierPlans.Unrecorded } : spec;
        if (ValuesOfRules.Find(version) is not { } values) return spec;
        bool mayHaveProbed = isInRun && spec.InitFrom is null && new DataRuleSet(version).ProbesText;
        string? textChoice = mayHaveProbed ? ReleasedTextChoice.Recover(run, ResolvedJob.ModelName, model) : null;
        return spec with { Resolved = textChoice is null ? values : $"{values},{textChoice}" };
    }
}
