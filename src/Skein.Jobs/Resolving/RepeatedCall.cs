using Skein.Jobs.Migrations;
using Skein.Preprocessing.Records;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Lets a program repeat its call after any stop. A service has nobody to add <c>--resume</c> or to delete a folder, so its job continues
/// its own unfinished work without that option, and starts again if the checkpoints cannot be continued.
/// </summary>
/// <remarks>
/// A program's rows cannot be restored once they have changed, so their checkpoints give way to other rows and, without <c>--resume</c>,
/// to other options. A user can restore files, so their checkpoints give way only if they are optional, and no resume was asked for.
/// </remarks>
internal static class RepeatedCall
{
    /// <summary>The variable that tells launched workers that a program has started their job, and not the command.</summary>
    public const string Variable = "SKEIN_PROGRAM_CALL";

    /// <summary>The entry among a checkpoint's options which says that it was trained on a program's rows.</summary>
    public const string RowsName = "program-rows";

    /// <summary>Whether a program has started this job.</summary>
    public static bool IsOfProgram => !LibraryBoundary.IsCommand || Environment.GetEnvironmentVariable(Variable) == "1";

    /// <summary>Returns whether a job trains on a program's rows.</summary>
    public static bool HasProgramRows(JobSpec? spec) => spec?.Workload is { } data && RecordsFile.Is(data);

    /// <summary>Returns whether a job resumes, although it has not asked to.</summary>
    public static bool ImpliesResume(ValidatedJob job)
    {
        // The code of a registered workload may have changed.
        if (!IsOfProgram || job.HasCustomWorkload || job.Spec is not { Resume: false, ResumeFrom: null }) return false;
        string? run = CheckpointSettings.RunOf(job.RunDirectory);
        if (!job.StrategyKind.Accepts("--resume") || (run is null && job.Checkpoints.Storage is null)) return false;
        try
        {
            var folder = new CheckpointFolder(job.Checkpoints.StorageOf(run ?? ""));
            // The names of the folds' files tell their options and rows.
            if (folder.FindLatestIntact(static _ => { }) is not { } latest) return folder.HasWork() && MayRepeatWithoutIndex(job, folder);
            if (HasProgramRows(job.Spec)) return IsOfProgramRows(job, latest);
            return latest.Order?.Fingerprint is not null && HasSameOptions(job, latest) && !folder.IsFinished(latest.Step);
        }
        catch (Exception error) when (error is InvalidDataException or IOException or UnauthorizedAccessException)
        {
            // The job reports what is wrong with the storage.
            return false;
        }
    }

    /// <summary>Returns whether a checkpoint gives way to a job that has not asked to resume, because their options differ.</summary>
    public static bool YieldsToOptions(ValidatedJob job, CheckpointIndex latest) =>
        job.Checkpoints.IsResumeImplied && YieldsToRows(job, latest) && !HasSameOptions(job, latest);

    /// <summary>Returns whether a checkpoint gives way to a new run if the job's rows differ from its own.</summary>
    public static bool YieldsToRows(ValidatedJob job, CheckpointIndex latest)
    {
        if (!HasProgramRows(job.Spec)) return job.Checkpoints.IsResumeImplied && latest.IsOptional;
        return job.Spec.ResumeFrom is null && IsOfProgramRows(job, latest);
    }

    // Damaged checkpoints of files keep their refusal.
    private static bool MayRepeatWithoutIndex(ValidatedJob job, CheckpointFolder folder) =>
        HasProgramRows(job.Spec) || !folder.CompletedSteps().Any();

    private static bool HasSameOptions(ValidatedJob job, CheckpointIndex index)
    {
        string? digest = index.Options?.GetValueOrDefault(RunExtension.DigestName);
        // A file may need an added encoding to be read at all. Other rows show in their checksum.
        JobSpec[] spellings = [job.Spec, job.Spec with { TextEncoding = null }];
        if (!spellings.Any(spec => RunExtension.ComputeDigest(spec) == digest)) return false;
        // Another model may have replaced the one at the path that the job starts from.
        string? checksum = job.BaseChecksum ?? BaseModel.ComputeChecksum(job.Spec);
        return BaseModel.DescribeChange(job.Spec with { Resolved = index.Resolved }, checksum) is null;
    }

    private static bool IsOfProgramRows(ValidatedJob job, CheckpointIndex index) =>
        index.Options?.ContainsKey(RowsName) == true || ReleasedOptions.HasProgramRows(job);
}
