using Skein.Core.Runs;
using Skein.Training.Checkpointing;

namespace Skein.Jobs;

/// <summary>
/// Compares a job's options with those of the checkpoint that it resumes. A network takes new settings from its next step on. A learner's
/// state belongs to its settings, and a finished run has no next step, so both refuse them.
/// </summary>
internal sealed class ResumeRules(ValidatedJob job) : ICheckpointedJob
{
    private const string Seed = "--seed", Resume = "--resume", TreeOption = "--tree-option", InitFrom = "--init-from";
    private const string ChangedName = "changed", ServerOptimizer = "--server-optimizer";

    /// <summary>Raising one of these extends a run.</summary>
    public static readonly string[] Limits = ["--max-steps", "--epochs", "--tokens", "--trees", "--iterations"];

    // Strategies and devices are left out, because a run may move to others.
    private static readonly string[] Settings =
    [
        "--optimizer", "--learning-rate", "--batch-size", "--weight-decay", "--max-gradient-norm", "--precision", "--evaluate-every", Seed,
        TreeOption, "--factors", "--confidence", "--regularization", "--augment", "--weight-column", "--metric", "--folds", "--refit",
        "--horizon", "--known-columns", "--window", "--image-size", "--pixel-range", "--tokenizer", "--context", "--packing",
        "--model-size", "--vocabulary", ServerOptimizer,
        .. JobOption.Of(HelpGroup.Schedule, HelpGroup.Lora, HelpGroup.Shrinking).Select(static option => option.Name),
    ];

    // They choose the rows and features, so under other values the same files would look like new data. Paths may name each day's file.
    private static readonly string[] Reading =
    [
        Seed, "--user-column", "--item-column", "--validation-metrics", "--set", "--tokenizer", "--context", "--packing",
        "--model-size", "--vocabulary",
        .. from option in JobOption.Of(HelpGroup.Data, HelpGroup.TableFormat)
           where !option.IsPath && option.Name is not ("--data-rules" or "--threshold" or "--false-alarm-rate")
           select option.Name,
    ];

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

    public bool Repeats(CheckpointIndex index) =>
        index.Options is { } earlier && job.Spec.ResumeFrom is null && index.Workload == job.Task.Name && index.Model == job.Model
        && FindChanges(earlier, [Resume, .. Limits, .. Reading]).Length == 0;

    public bool Extends(CheckpointIndex index) => RunExtension.Extends(job.Spec, index);

    /// <exception cref="UsageException">An option has changed that the model would not get.</exception>
    public string? CheckResume(ResumePoint point)
    {
        SkipSettings.CheckResume(job.Spec, point.Checkpoint);
        CheckpointIndex index = point.Checkpoint.Index;
        if ((index.Options ?? ReadReleasedRun(point)) is not { } earlier) return null;
        // A named checkpoint starts a run of its own, whose job.json names it. Another job may have written a released run's job.json.
        bool mayRefuse = !point.IsNamed && index.Options is not null;
        string[] limits = FindChanges(earlier, Limits);
        string[] settings = FindChanges(earlier, Settings);
        // The checkpoint replaces the initial model, so the option may be dropped, but cannot be added.
        if (Options.ContainsKey(InitFrom) && !earlier.ContainsKey(InitFrom)) settings = [.. settings, InitFrom];
        string[] exceeded = Array.FindAll(limits, limit => IsExceeded(limit, index));
        string[] changed = [.. settings.Union(exceeded)];
        if (changed.Length == 0) return null;

        string difference = $"{point.Checkpoint.Name} was trained with {Show(earlier, changed)}, but this job has {Show(Options, changed)}";
        bool isSpent = exceeded.Length > 0 || (point.IsFinished && limits.Length == 0);
        if (mayRefuse && (IsLearner || isSpent))
        {
            throw new UsageException(
                $"{difference}: resume with the same options, or train anew in another --run-dir or after deleting the checkpoints");
        }

        return $"{difference}: the change does not apply to the first {Plural.Count(index.Step, "step")}";
    }

    /// <summary>Returns the options that a checkpoint records, by flag.</summary>
    public static SortedDictionary<string, string> Describe(JobSpec spec)
    {
        string digest = RunExtension.ComputeDigest(spec);
        spec = spec with { Seed = spec.Seed ?? 0 };
        var values = new SortedDictionary<string, string>(StringComparer.Ordinal);
        foreach (string name in (string[])[Resume, .. Limits, .. Settings, .. Reading])
        {
            JobOption option = JobOption.Get(name);
            string[] words = name == TreeOption ? [.. NormalizeTreeOptions(spec)] : [.. option.ToArguments(spec)];
            if (words.Length > 0) values[name] = string.Join(' ', words);
        }

        // Without its path, which may differ between hosts.
        if (spec.InitFrom is not null) values[InitFrom] = InitFrom;
        values[RunExtension.DigestName] = digest;
        return values;
    }

    /// <summary>Returns the flags whose values differ among a checkpoint's steps and a job's, between commas; null for none.</summary>
    public static string? ListChangedOptions(JobSpec spec, CheckpointIndex resumed)
    {
        if (resumed is not { Step: > 0, Options: { } earlier }) return null;
        SortedDictionary<string, string> current = Describe(spec);
        // One file may have several paths.
        IEnumerable<string> compared = Settings.Concat(Limits).Where(static name => !JobOption.Get(name).IsPath);
        IEnumerable<string> changed = compared.Where(name => Differs(name, earlier, current));
        string[] all = [.. changed.Union(earlier.GetValueOrDefault(ChangedName)?.Split(',') ?? [])];
        return all.Length == 0 ? null : string.Join(',', all);
    }

    private static SortedDictionary<string, string> DescribeWithHistory(ValidatedJob job)
    {
        SortedDictionary<string, string> values = Describe(job.Spec);
        if (job.Continued?.ChangedOptions is { } changed) values[ChangedName] = changed;
        return values;
    }

    // A later value of a parameter wins, and hosts may have different numbers of cores.
    private static IEnumerable<string> NormalizeTreeOptions(JobSpec spec) =>
        (spec.TreeOptions ?? []).GroupBy(static assignment => assignment.Split('=')[0].Trim())
            .Where(static parameter => !parameter.Key.Contains("thread", StringComparison.Ordinal))
            .OrderBy(static parameter => parameter.Key, StringComparer.Ordinal)
            .Select(static parameter => $"{TreeOption} {parameter.Last()}");

    private static string Show(IReadOnlyDictionary<string, string> options, string[] names) =>
        string.Join(", ", names.Select(name => options.GetValueOrDefault(name) ?? $"no {name}"));

    private string[] FindChanges(IReadOnlyDictionary<string, string> earlier, string[] names) =>
        Array.FindAll(names, name => Differs(name, earlier, Options));

    private static bool Differs(string name, IReadOnlyDictionary<string, string> earlier, IReadOnlyDictionary<string, string> current)
    {
        // Checkpoints up to release 0.3.0 record neither that option nor a digest.
        if (name == ServerOptimizer && !earlier.ContainsKey(RunExtension.DigestName)) return false;
        return earlier.GetValueOrDefault(name) != current.GetValueOrDefault(name);
    }

    private bool IsExceeded(string limit, CheckpointIndex index) => limit switch
    {
        "--max-steps" => index.Step > job.Spec.MaxSteps,
        "--epochs" => index.Position.Epoch + (index.Position.Step > 0 ? 1 : 0) > job.Spec.Epochs,
        "--tokens" => job is PreparedJob { NetworkPlan: { } plan } && index.Position.TotalSamples >= plan.SampleBudget + plan.BatchSize,
        "--trees" => index.Step > job.Spec.Trees,
        _ => index.Step > job.Spec.Iterations,
    };

    // Checkpoints of earlier releases record no options, but their run directory does.
    private SortedDictionary<string, string>? ReadReleasedRun(ResumePoint point)
    {
        if (point.IsNamed || CheckpointSettings.RunOf(job.RunDirectory) is not { } run) return null;
        return ReadJob(run) is { } spec ? Describe(spec) : null;
    }

    /// <summary>Returns a run's <c>job.json</c>; null if it cannot be read.</summary>
    public static JobSpec? ReadJob(string run)
    {
        string file = Path.Combine(run, RunFiles.Job);
        try
        {
            return File.Exists(file) ? JobSpec.Load(file) : null;
        }
        catch (Exception error) when (error is UsageException or IOException or InvalidDataException)
        {
            // The checkpoint does not need the file.
            return null;
        }
    }
}
