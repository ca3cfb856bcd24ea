using Skein.Data;
using Skein.Training.Checkpointing;

namespace Skein.Jobs;

/// <summary>Implements <see cref="JobSpec.DataRules"/>: a resumed run splits and preprocesses its data as it did at its start.</summary>
internal static class DataRules
{
    /// <summary>Returns the version that a job records; null for a named workload.</summary>
    public static int? Of(JobSpec spec) => DataChoice.NamesData(spec) ? spec.DataRules ?? DataRuleSet.LatestVersion : null;

    /// <summary>Returns the version of the checkpoint that a job resumes, if it is an earlier one and the job names none.</summary>
    public static int? OfResumed(JobSpec spec, CheckpointIndex? latest)
    {
        if (latest is null || spec.DataRules is not null || !DataChoice.NamesData(spec)) return null;
        DataRuleSet rules = latest.DataRules is { } version ? new(version) : DataRuleSet.OfUnmarkedRun;
        return rules.IsOlderThanLatest ? rules.Version : null;
    }
}
