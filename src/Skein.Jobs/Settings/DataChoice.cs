using Skein.Data;
using Skein.Jobs.Migrations;
using Skein.Training.Checkpointing.Buckets;
using Skein.Workloads.Trained;

namespace Skein.Jobs.Settings;

/// <summary>Finds the task of a job that trains on the user's own data.</summary>
internal static class DataChoice
{
    // What a job without gradients can use, beside its task's options.
    private static readonly string[] LearnerOptions =
    [
        DataRules.Option, "resolved",
        "--workload", "--task", "--model", "--strategy", "--workers", "--run-dir", "--seed", "--max-steps", "--validation-metrics",
        "--checkpoint-every", "--checkpoint-dir", "--checkpoint-sync", "--resume", "--resume-from", "--keep", "--keep-every", "--grace",
        "--s3-endpoint", "--transport", "--algorithm", "--hang-after", "--on-hang", "--chaos", "--chaos-seed", "--init-from",
        "--checkpoint-interval", "--preemptible",
        "--threshold", "--elastic", "--pause-at", "--metrics-port", "--metrics-listen", "--otlp", "--device", "--backend",
    ];

    // These save memory or watch gradient steps, so a job without gradients gives the same model with them.
    private static readonly string[] IdleForLearners = ["--activation-checkpointing", "--detect-anomaly", "--verify-replicas", "--trace"];

    /// <summary>The options of a language model, which a named workload may be too.</summary>
    public static IReadOnlyList<string> LanguageOptions { get; } = ["--text", "--tokenizer", "--context"];

    /// <summary>The options that describe data, and so do not apply to a built-in or registered workload.</summary>
    public static IEnumerable<string> Options => OptionsOfTasks.Prepend("--task").Append("--init-from").Except(LanguageOptions);

    // A learner declares --fit-workers, but every network accepts it.
    private static IEnumerable<string> OptionsOfTasks => TaskRegistry.Options.Except(["--fit-workers"]);

    /// <summary>Returns whether a job names data. A plain word that is neither a workload nor a file is a misspelt workload.</summary>
    public static bool NamesData(JobSpec spec) => spec.Workload is { } name && Workload.Find(name) is null
        && (Path.Exists(name) || name.AsSpan().IndexOfAny("./\\*?") >= 0 || Options.Any(spec.Has));

    /// <summary>Returns whether a job reads any data from a URL.</summary>
    public static bool IsRemote(JobSpec spec) => ListPaths(spec).Any(static path => LocalPath.SchemeOf(path) is not null);

    /// <summary>Returns whether <c>--s3-endpoint</c> applies to a job's data.</summary>
    public static bool UsesEndpoint(JobSpec spec) => ListPaths(spec).Any(BucketService.UsesEndpoint);

    /// <summary>Checks the options that choose the held-out data, and makes the job's URLs readable.</summary>
    /// <exception cref="UsageException">The options conflict.</exception>
    public static void OpenSources(JobSpec spec)
    {
        CheckFolds(spec);
        if (IsRemote(spec)) S3Data.Register(spec.S3Endpoint);
    }

    /// <summary>Returns the task, once it is known to accept all options. Reads no samples.</summary>
    /// <exception cref="UsageException">An option is invalid, or does not apply to the task.</exception>
    public static LearningTask TaskOf(JobSpec spec) => PretrainedChoice.Opening(() =>
    {
        if (spec.Task is not null) Usage.OneOf("task", spec.Task, TaskRegistry.Goals);
        OpenSources(spec);
        TaskOptions options = spec.ToTaskOptions(ReadingGroup.Alone);
        PretrainedChoice.CheckKept(options.Pretrained, spec.RunDirectory);
        if (options is { Initial: null, Goal: null } && !IsRemote(spec)) MistakenData.Refuse(options);
        LearningTask task = options.Initial is { } initial
            ? TaskRegistry.Of(initial.Description)
            : TaskRegistry.All.First(one => one.Claims(options));
        if (RefusedBy(task.Traits, spec) is not { } refused) return task;
        // A mistyped folder of images is taken for a table.
        bool isFallback = task == TaskRegistry.All[^1];
        if (isFallback && spec is { Task: null, Target: null } && !IsRemote(spec)) MistakenData.RefuseMissing(options.Data);
        string remedy = refused == $"--strategy {spec.Strategy}" ? $"; --workers divides its {task.Traits.Partition}" : "";
        throw new UsageException(TaskRegistry.AlternativesTo(task).FirstOrDefault(one => one.Traits.Options.Contains(refused)) is { } taker
            ? $"{refused} needs --model {taker.Name}"
            : $"{refused} does not apply to {options.Data}: {task.Traits.Summary}{remedy}");
    });

    /// <summary>Returns the options of a job that its task neither uses nor refuses.</summary>
    public static IEnumerable<JobOption> FindIdleOptions(JobSpec spec, LearningTask task) =>
        ListRefusedOptions(task.Traits).Intersect(IdleForLearners).Where(spec.Has).Select(JobOption.Get);

    public static void NoteIdleOptions(JobSpec spec, LearningTask task)
    {
        foreach (JobOption idle in FindIdleOptions(spec, task))
        {
            NoticeLog.Raise(NoticeCode.UnusedOption, $"{idle.Name} has no effect: {task.Traits.Summary}");
        }
    }

    /// <exception cref="UsageException">An option's value is invalid.</exception>
    public static TableOptions ReadingOptions(JobSpec spec) => Usage.Of(() => spec.ToTaskOptions().Reading);

    /// <summary>Returns whether some model of a <c>--task</c> accepts an option.</summary>
    /// <exception cref="UsageException">The task is unknown.</exception>
    public static bool Accepts(string goal, JobOption option)
    {
        Usage.OneOf("task", goal, TaskRegistry.Goals);
        return TaskRegistry.All.Select(static task => task.Traits)
            .Where(task => task.Goals.Contains(goal) && task.Strategies?.Any(option.AppliesTo) != false)
            .Any(task => !ListRefusedOptions(task).Contains(option.Name));
    }

    private static IEnumerable<string> ListPaths(JobSpec spec) => new[] { spec.Workload, spec.TestData, spec.Text }.OfType<string>();

    private static IEnumerable<string> ListRefusedOptions(TaskTraits task)
    {
        IEnumerable<string> others = task.Learner is not null
            ? JobOption.All.Select(static option => option.Name).Except(LearnerOptions)
            : OptionsOfTasks.Concat(LanguageOptions);
        return others.Except(task.Options);
    }

    private static void CheckFolds(JobSpec spec)
    {
        if (spec is { Folds: null, Refit: false }) return;
        if (spec is { Folds: not null, ValidationSplit: not null })
        {
            throw new UsageException("--folds and --validation-split both choose the rows to hold out: pass only one");
        }

        if (spec.Functions is null) return;
        throw new UsageException($"{(spec.Folds is null ? "--refit" : "--folds")} needs workers that stay: remove it, or --functions");
    }

    /// <summary>Returns the first of a job's options that a task does not accept, or null.</summary>
    private static string? RefusedBy(TaskTraits task, JobSpec spec)
    {
        if (ListRefusedOptions(task).Except(IdleForLearners).FirstOrDefault(spec.Has) is { } option) return option;
        if (spec.Device is { } device && task.Devices?.Contains(device) == false) return $"--device {device}";
        if (spec.Task is { } goal && !task.Goals.Contains(goal)) return $"--task {goal}";
        return spec.Strategy is { } strategy && task.Strategies?.Contains(strategy) == false ? $"--strategy {strategy}" : null;
    }
}
