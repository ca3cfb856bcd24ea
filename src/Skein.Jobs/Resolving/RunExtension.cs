using System.Security.Cryptography;
using System.Text;
using Skein.Core.Units;
using Skein.Jobs.Migrations;

namespace Skein.Jobs.Resolving;

/// <summary>Tells a job that extends a finished run from one that trains again in the same directory, as a nightly command does.</summary>
/// <remarks>
/// A run that was shorter than ten minutes deletes its automatic checkpoints, unless it had <c>--tokens</c> or <c>--resume-from</c>. In a
/// longer run without checkpoint options, a network also saves its last step, while other models resume from their last timed checkpoint. A
/// new run may replace the automatic checkpoints of a finished run, or of a run on one host without <c>--elastic</c> that ended without a
/// last save. The earlier run's metrics are not restored afterwards.
/// The new run deletes an old checkpoint only when it has trained past that checkpoint's step, or when it finishes. Until then, the
/// <c>--resume-from</c> option in its warning returns to the earlier run.
/// </remarks>
internal static class RunExtension
{
    /// <summary>The name of the result of <see cref="ComputeDigest"/> among a checkpoint's options.</summary>
    public const string DigestName = "result-digest";

    /// <summary>Returns whether a job resumes the finished run of a checkpoint: to raise a limit, or as the very same job.</summary>
    public static bool ContinuesFinishedRun(JobSpec spec, CheckpointIndex index, string runDirectory)
    {
        if (index.Options is not { } earlier || Extends(spec, index)) return true;
        // Resuming still starts a new run if the rows have changed, provided that the checkpoint can show that.
        bool detectsNewInput = spec is { InitFrom: null, ResumeFrom: null } && index.Order?.Fingerprint is not null;
        // The code of a registered workload may have changed.
        if (!detectsNewInput || !DataChoice.NamesData(spec)) return false;

        if (earlier.GetValueOrDefault(DigestName) == ComputeDigest(spec) || ReleasedOptions.HasDigest(earlier, spec)) return true;
        // The same job may be spelled differently, or run elsewhere.
        return FinishedJob.Read(spec, runDirectory) is { } finished && FinishedJob.FindChanges(spec, finished) is [];
    }

    /// <inheritdoc cref="ICheckpointedJob.Extends"/>
    public static bool Extends(JobSpec spec, CheckpointIndex index) =>
        index.Options is { } earlier && FindRaisedLimit(spec, index.Model, earlier) is not null;

    /// <summary>Returns a hash of all options that could change a job's model.</summary>
    public static string ComputeDigest(JobSpec spec)
    {
        // A job learns its data rules from the checkpoint that this digest helps to find.
        IEnumerable<string> options = JobChanges.Describe(spec with { DataRules = null }, Effect.Result).Values;
        // Checkpoints store the digest, so its text keeps its form, in which every option is spelled as a flag.
        string words = string.Join('\n', options.Select(static option => $"--{option.TrimStart('-')}").Order(StringComparer.Ordinal));
        return Convert.ToHexStringLower(SHA256.HashData(Encoding.UTF8.GetBytes(words)));
    }

    /// <exception cref="UsageException">The job should extend or change a finished run, but cannot.</exception>
    public static void Check(ValidatedJob job)
    {
        // A program's rows are new in every call, like each day's file of a scheduled command.
        if (RepeatedCall.HasProgramRows(job.Spec)) return;
        if (job.Spec is not { Resume: true, ResumeFrom: null } || CheckpointSettings.RunOf(job.RunDirectory) is not { } run) return;
        if (FinishedJob.Read(job.Spec, run) is not { } finished) return;
        if (FindRaisedLimit(job.Spec, finished.Model, ResumeRules.Describe(finished)) is not { } limit)
        {
            if (finished.MaxSteps is null) CheckAddedMaxSteps(job, run);
            CheckUnchanged(job, finished, run);
            return;
        }

        if (HasSavedWork(job.Checkpoints.StorageOf(run))) return;

        string name = job.RunUrl ?? run;
        string fromModel = job.HasOwnData ? $", and add --init-from {name} to start from its model" : "";
        throw new UsageException(
            $"{name} has finished without keeping a checkpoint, so --resume cannot raise its {limit}: train without --resume or in another "
            + $"--run-dir{fromModel}; --checkpoint-every keeps the checkpoints of a short run");
    }

    // Other files may be a checkpoint in a format that a resume migrates.
    private static bool HasSavedWork(CheckpointStorage storage) =>
        new CheckpointFolder(storage).HasWork() || Checkpoint.DescribeOtherFiles(storage) is not null;

    private static void CheckUnchanged(ValidatedJob job, JobSpec finished, string run)
    {
        JobOption[] changed = FinishedJob.FindChanges(job.Spec, finished);
        // A scheduled command may name each day's data, and inherit options from the previous model.
        if (job.Spec.InitFrom is not null || changed.Any(option => NamesInput(option, finished))) return;
        // A job may give a part of these lists, which the file has in full.
        changed = Array.FindAll(changed, static option => option.Name is not ("--set" or "resolved"));
        if (changed.Length == 0 || !WouldDiscardCheckpoints(job, run)) return;
        throw new UsageException(
            $"{job.RunUrl ?? run} has finished with {Show(finished)}, so --resume has no step left for {Show(job.Spec)}: "
            + "to train a new model, omit --resume or choose another --run-dir");

        string Show(JobSpec spec) => JobChanges.Show(JobChanges.Describe(spec, Effect.Result), changed);
    }

    // A model or a tokenizer may be a name or a path.
    private static bool NamesInput(JobOption option, JobSpec finished) =>
        option.IsPath || option.Name is "--workload" || Path.IsPathRooted(option.ValueIn(finished) as string);

    // ResumeRules judges a job that does find a checkpoint. A run too short to keep one starts over.
    private static bool WouldDiscardCheckpoints(ValidatedJob job, string run)
    {
        CheckpointStorage storage = job.Checkpoints.StorageOf(run);
        if (!HasSavedWork(storage)) return false;
        return new CheckpointFolder(storage).AreAllAutomatic() && job.Checkpoints.FindResumed(run) is null;
    }

    // A step beyond the run's end reads like an extension, but raises no limit, so a new run would replace the finished one.
    private static void CheckAddedMaxSteps(ValidatedJob job, string run)
    {
        if (job.Spec.MaxSteps is not { } steps) return;
        var folder = new CheckpointFolder(job.Checkpoints.StorageOf(run));
        if (folder.FindLatestStep() is not { } last || steps <= last) return;
        if (!folder.IsFinished(last) || !folder.AreAllAutomatic()) return;
        throw new UsageException(
            $"{job.RunUrl ?? run} has finished without --max-steps, so --max-steps {steps} cannot extend it: raise its own limit, such as "
            + "--epochs or --tokens, or omit --resume to train a new model");
    }

    private static string? FindRaisedLimit(JobSpec spec, string? earlierModel, IReadOnlyDictionary<string, string> earlier)
    {
        // The path of a pretrained model may differ between hosts.
        bool isOtherModel = spec.Model is not null && spec.Model != earlierModel && !Path.IsPathRooted(earlierModel);
        if (isOtherModel) return null;
        SortedDictionary<string, string> current = ResumeRules.Describe(spec);
        IEnumerable<string> limits = JobChanges.Between(earlier, current, Effect.Limit).Select(static option => option.Name);
        return limits.FirstOrDefault(limit => ReadLimit(current, limit) > ReadLimit(earlier, limit));
    }

    private static double? ReadLimit(IReadOnlyDictionary<string, string> options, string limit)
    {
        if (options.TryGetValue(limit, out string? words)) return Quantity.ParseCount(words[(limit.Length + 1)..]);
        // The other defaults depend on the data, so any given value may be higher.
        return limit == "--max-steps" ? double.PositiveInfinity : 0;
    }
}
