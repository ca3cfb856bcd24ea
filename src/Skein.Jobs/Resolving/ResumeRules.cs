using Skein.Jobs.Migrations;

namespace Skein.Jobs.Resolving;

/// <summary>
/// Compares a job's options with those of the checkpoint that it resumes. A network takes new settings from its next step on. A learner's
/// state belongs to its settings, and a finished run has no next step, so both refuse them.
/// </summary>
/// <remarks>
/// Any run accepts another <c>--threshold</c>, <c>--time-limit</c> or setting of its strategy, with a warning. Options that only save,
/// check or show something may change freely. When a command repeats a finished run, the options of workers, devices, strategies,
/// checkpoints and monitoring may differ too, and so may <c>--gradient-accumulation</c> and <c>--false-alarm-rate</c>.
/// </remarks>
internal sealed class ResumeRules(ValidatedJob job) : ICheckpointedJob
{
    private const string Resume = "--resume", InitFrom = "--init-from", ChangedName = "changed";

    public IReadOnlyDictionary<string, string> Options { get; } = DescribeWithHistory(job);

    public string Resolved => job.Resolved.Format();

    public string? SkipSteps { get; } = SkipSettings.Resolve(job).Format();

    private bool IsLearner => job.Task.Traits.Learner is not null;

    public string? DescribeRollback(string checkpoint)
    {
        if (job.Spec.Functions is not null) return null;
        string advice = $"return to the last finite checkpoint with --resume-from {checkpoint}";
        return IsLearner || job.Spec.Sparsity is not null ? advice : $"{advice} and leave out bad batches with {SkipSettings.Option}";
    }

    public bool Repeats(CheckpointIndex index)
    {
        if (index.Options is not { } earlier || job.Spec.ResumeFrom is not null) return false;
        bool isSameModel = index.Workload == job.Task.Name && index.Model == job.Model;
        return isSameModel && earlier.ContainsKey(Resume) == job.Spec.Resume
            && FindChanges(earlier, Options, Effect.Rows | Effect.Limit) is [];
    }

    public bool Extends(CheckpointIndex index) => RunExtension.Extends(job.Spec, index);

    public string? ExplainNewRun(CheckpointIndex latest, string? changedRows)
    {
        // An option such as the seed also changes which rows are held out, so the options are named first.
        if (RepeatedCall.YieldsToOptions(job, latest))
        {
            return job.BaseChecksum is null ? "the job's options changed" : "the job's options or its base model changed";
        }

        return RepeatedCall.YieldsToRows(job, latest) ? changedRows : null;
    }

    /// <exception cref="UsageException">An option has changed that the model would not get.</exception>
    public string? CheckResume(ResumePoint point)
    {
        SkipSettings.CheckResume(job.Spec, point.Checkpoint);
        CheckpointIndex index = point.Checkpoint.Index;
        if ((index.Options ?? ReleasedOptions.Recover(job, point)) is not { } earlier) return null;
        // A named checkpoint starts a run of its own, whose job.json names it. Recovered options may be those of another job.
        bool mayRefuse = !point.IsNamed && index.Options is not null;
        JobOption[] all = FindChanges(earlier, Options, Effect.Result);
        JobOption[] limits = Array.FindAll(all, static option => option.Affects(Effect.Limit));
        JobOption[] exceeded = Array.FindAll(limits, limit => IsExceeded(limit.Name, index));
        // CheckpointSettings compares --set with job.json, which has all settings in full.
        JobOption[] changed = [.. all.Except(limits).Where(static option => option.Name != "--set"), .. exceeded];
        if (changed.Length == 0) return null;

        string difference = $"{point.Checkpoint.Name} was trained with {JobChanges.Show(earlier, changed)}, "
            + $"but this job has {JobChanges.Show(Options, changed)}";
        // Other rows have been refused by their checksum already.
        bool needsSteps = changed.Any(static option => option.Declared is { Effect: not Effect.Rows, IsAdjustable: false });
        bool isSpent = exceeded.Length > 0 || (point.IsFinished && limits.Length == 0);
        if (mayRefuse && needsSteps && (IsLearner || isSpent))
        {
            string remedy = RepeatedCall.HasProgramRows(job.Spec)
                ? "omit --resume to start again"
                : "train anew in another --run-dir or after deleting the checkpoints";
            throw new UsageException($"{difference}: resume with the same options, or {remedy}");
        }

        return $"{difference}: the change does not apply to the first {Plural.Count(index.Step, "step")}";
    }

    /// <summary>Returns the options that a checkpoint records, by flag.</summary>
    public static SortedDictionary<string, string> Describe(JobSpec spec)
    {
        SortedDictionary<string, string> values =
            JobChanges.Describe(spec, Effect.Result, static option => option.NamesInput || option.Declared.IsKeptByRun);
        if (spec.Resume) values[Resume] = Resume;
        if (RepeatedCall.HasProgramRows(spec)) values[RepeatedCall.RowsName] = "";
        // Without its path, which may differ between hosts.
        if (spec.InitFrom is not null) values[InitFrom] = InitFrom;
        values[RunExtension.DigestName] = RunExtension.ComputeDigest(spec);
        return values;
    }

    /// <summary>Returns the flags whose values differ among a checkpoint's steps and a job's, between commas; null for none.</summary>
    public static string? ListChangedOptions(JobSpec spec, CheckpointIndex resumed)
    {
        if (resumed is not { Step: > 0, Options: { } earlier }) return null;
        IEnumerable<string> changed =
            from option in FindChanges(earlier, Describe(spec), Effect.Model | Effect.Training | Effect.Limit)
            where option.Name is not (InitFrom or "--set")
            select option.Name;
        string[] all = [.. changed.Union(earlier.GetValueOrDefault(ChangedName)?.Split(',') ?? [])];
        return all.Length == 0 ? null : string.Join(',', all);
    }

    private static SortedDictionary<string, string> DescribeWithHistory(ValidatedJob job)
    {
        SortedDictionary<string, string> values = Describe(job.Spec);
        if (job.Continued?.ChangedOptions is { } changed) values[ChangedName] = changed;
        return values;
    }

    private static JobOption[] FindChanges(
        IReadOnlyDictionary<string, string> earlier, IReadOnlyDictionary<string, string> current, Effect effects)
    {
        return Array.FindAll(JobChanges.Between(earlier, current, effects), option => !IsAddedEncoding(option) && Counts(option));

        // A file may need the option to be read at all. Other rows are refused by their checksum.
        bool IsAddedEncoding(JobOption option) => option.Name == "--encoding" && !earlier.ContainsKey(option.Name);

        // The checkpoint replaces the initial model, so that option may be dropped, but cannot be added.
        bool Counts(JobOption option) =>
            option.Name == InitFrom ? current.ContainsKey(InitFrom) : ReleasedOptions.IsKnown(option, earlier);
    }

    private bool IsExceeded(string limit, CheckpointIndex index) => limit switch
    {
        "--max-steps" => index.Step > job.Spec.MaxSteps,
        "--epochs" => index.Position.Epoch + (index.Position.Step > 0 ? 1 : 0) > job.Spec.Epochs,
        "--tokens" => job is PreparedJob { NetworkPlan: { } plan } && index.Position.TotalSamples >= plan.SampleBudget + plan.BatchSize,
        "--trees" => index.Step > job.Spec.Trees,
        _ => index.Step > job.Spec.Iterations,
    };

    /// <summary>Returns a run's <c>job.json</c>; null if it cannot be read.</summary>
    public static JobSpec? ReadJob(string run)
    {
        string file = Path.Combine(run, RunFiles.Job);
        try
        {
            return File.Exists(file) ? JobFile.Load(file) : null;
        }
        catch (Exception error) when (error is UsageException or IOException or InvalidDataException)
        {
            // The checkpoint does not need the file.
            return null;
        }
    }
}
