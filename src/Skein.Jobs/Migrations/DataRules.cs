using System.Text.Json.Nodes;
using Skein.Data.Migrations;
using Skein.Jobs.Tuning;

namespace Skein.Jobs.Migrations;

/// <summary>Gives a resumed run the <see cref="DataRuleSet"/> that it began with. Only its stored files can select earlier rules.</summary>
internal static class DataRules
{
    /// <summary>The name of the option, which has no flag.</summary>
    public const string Option = "data-rules";

    /// <summary>Returns the version of a job on the user's data; null for a named workload.</summary>
    public static int? Of(JobSpec spec) => DataChoice.NamesData(spec) ? spec.DataRules ?? DataRuleSet.LatestVersion : null;

    /// <summary>Returns the version that a job records; null if it splits no file of the user's.</summary>
    public static int? Of(ValidatedJob job) =>
        job.Network?.Language?.TextFile is null ? Of(job.Spec) : job.Spec.DataRules ?? DataRuleSet.LatestVersion;

    /// <summary>Returns the version of the run that a job resumes, if it is an earlier one that the job does not have yet.</summary>
    /// <param name="job">The job as it was asked for.</param>
    /// <param name="latest">The checkpoint that it resumes, or null.</param>
    public static int? OfResumed(ValidatedJob job, CheckpointIndex? latest)
    {
        if (job.Spec.DataRules is not null || Of(job) is null) return null;
        JobSpec? unfinished = latest is null ? FindUnfinishedJob(job) : null;
        if (latest is null && unfinished is null) return null;
        int? stored = latest is null ? unfinished!.DataRules : latest.DataRules;
        DataRuleSet rules = stored is { } version ? new(version) : DataRuleSet.OfUnmarkedRun;
        return rules.IsOlderThanLatest ? rules.Version : null;
    }

    /// <summary>Returns the version of a stored study's further trials, if it is an earlier one.</summary>
    public static int? OfStudy(JsonObject header)
    {
        int? given = (int?)header[StudyHeader.JobKey]?[JobOption.KeyOf(Option)];
        // A study without an identity may have trials of several rules, which resume under their own.
        if (given is null && StudyHeader.IdOf(header) is null) return null;
        int? stored = given ?? (int?)header[StudyHeader.DataRulesKey];
        DataRuleSet rules = stored is { } version ? new(version) : DataRuleSet.OfUnmarkedStudy;
        return rules.IsOlderThanLatest ? rules.Version : null;
    }

    /// <summary>Returns a user's specification without the rules of the run that wrote it, because it may start a new run.</summary>
    public static JobSpec Drop(JobSpec spec) => spec with { DataRules = null };

    // A run that has saved only the work of its folds has no checkpoint yet.
    private static JobSpec? FindUnfinishedJob(ValidatedJob job)
    {
        if (!job.Spec.Resume || CheckpointSettings.RunOf(job.RunDirectory) is not { } run) return null;
        if (File.Exists(Path.Combine(run, RunFiles.Summary))) return null;
        JobSpec? stored = ResumeRules.ReadJob(run);
        return stored?.Workload == job.Spec.ToRepeatable().Workload ? stored : null;
    }
}
