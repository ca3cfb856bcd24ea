using Skein.Collectives.Files;
using Skein.Collectives.Rendezvous;
using Skein.Data;
using Skein.Workloads;
using Skein.Workloads.Tables;
using Skein.Workloads.Tasks;

namespace Skein.Jobs;

/// <summary>Finds the task of a job that trains on the user's own data, and creates its workload.</summary>
internal static class DataChoice
{
    // What a job without gradients can use, beside its task's options.
    private static readonly string[] LearnerOptions =
    [
        "--data-rules",
        "--workload", "--task", "--model", "--strategy", "--workers", "--run-dir", "--seed", "--max-steps", "--validation-metrics",
        "--checkpoint-every", "--checkpoint-dir", "--checkpoint-sync", "--resume", "--resume-from", "--keep", "--keep-every", "--grace",
        "--s3-endpoint", "--transport", "--algorithm", "--hang-after", "--on-hang", "--chaos", "--chaos-seed", "--init-from",
        "--threshold", "--elastic", "--pause-at", "--metrics-port", "--otlp", "--device",
    ];

    /// <summary>The options of a language model, which a named workload may be too.</summary>
    public static IReadOnlyList<string> LanguageOptions { get; } = ["--text", "--tokenizer", "--context"];

    /// <summary>The options that describe data, and so do not apply to a built-in or registered workload.</summary>
    public static IEnumerable<string> Options => TaskRegistry.Options.Prepend("--task").Append("--init-from").Except(LanguageOptions);

    /// <summary>Returns whether a job names data. A plain word that is neither a workload nor a file is a misspelt workload.</summary>
    public static bool NamesData(JobSpec spec) => spec.Workload is { } name && Workload.Find(name) is null
        && (Path.Exists(name) || name.AsSpan().IndexOfAny("./\\*?") >= 0 || Options.Any(spec.Has));

    /// <summary>Returns whether a job reads any data from a URL.</summary>
    public static bool IsRemote(JobSpec spec) =>
        (LocalPath.SchemeOf(spec.Workload ?? "") ?? LocalPath.SchemeOf(spec.TestData ?? "")) is not null;

    /// <summary>Checks the data options, and returns a workload that has not read its data yet.</summary>
    /// <exception cref="UsageException">An option is invalid, or does not apply to the task.</exception>
    public static Workload Of(JobSpec spec, ReadingGroup group, int? fold = null) => PretrainedChoice.Opening(() =>
    {
        if (spec.Task is not null) Usage.OneOf("task", spec.Task, TaskRegistry.Goals);
        if (spec is { TestData: not null, ValidationSplit: not null })
        {
            throw new UsageException("--test-data and --validation-split both choose the data for the final metrics: pass only one");
        }

        CheckFolds(spec);
        if (IsRemote(spec)) S3Data.Register(spec.S3Endpoint);
        TaskOptions options = OptionsOf(spec, group);
        // One worker trains a fold's whole model.
        if (fold is not null) options = options with { Fold = fold, Workers = (options.Workers.Local, 1), DefersWeights = false };
        PretrainedChoice.CheckKept(options.Pretrained, spec.RunDirectory);
        LearningTask task = options.Initial is { } initial
            ? TaskRegistry.Of(initial.Description)
            : TaskRegistry.All.First(one => one.Claims(options));
        if (RefusedBy(task, spec) is not { } refused) return task.Create(options);
        LearningTask? taker =
            TaskRegistry.TableModels.FirstOrDefault(one => one.Options.Except(new TabularTask().Options).Contains(refused));
        throw new UsageException(task is TabularTask && taker is not null
            ? $"{refused} needs --model {taker.Name}"
            : $"{refused} does not apply to {options.Data}: {task.Summary}");
    });

    /// <exception cref="UsageException">An option's value is invalid.</exception>
    public static TableOptions ReadingOptions(JobSpec spec) => Usage.Of(() => ValuesOf(spec).Reading);

    /// <summary>Returns a job's options as a task reads them.</summary>
    public static TaskOptions ValuesOf(JobSpec spec) => new(spec.Workload ?? "", option => JobOption.Get(option).ValueIn(spec))
    {
        Initial = spec.InitFrom is { } model ? InitialModel.Open(ModelFolder.Find(model)) : null,
    };

    private static void CheckFolds(JobSpec spec)
    {
        if (spec.Folds is null) return;
        if (spec.ValidationSplit is not null)
        {
            throw new UsageException("--folds and --validation-split both choose the rows to hold out: pass only one");
        }

        if (spec.Functions is not null || LaunchSettings.ReadElastic(spec, null) is not null)
        {
            throw new UsageException(
                $"--folds divides the folds among a fixed set of workers: remove it, or "
                + $"--{(spec.Functions is null ? "elastic" : "functions")}");
        }
    }

    /// <summary>Returns the first of a job's options that a task does not accept, or null.</summary>
    private static string? RefusedBy(LearningTask task, JobSpec spec)
    {
        IEnumerable<string> others = task is ILearnerTask
            ? JobOption.All.Select(static option => option.Name).Except(LearnerOptions)
            : TaskRegistry.Options.Concat(LanguageOptions);
        if (others.Except(task.Options).FirstOrDefault(spec.Has) is { } option) return option;
        if (task is ILearnerTask && spec.Device is not (null or "cpu")) return $"--device {spec.Device}";
        if (spec.Task is { } goal && !task.Goals.Contains(goal)) return $"--task {goal}";
        return task is ILearnerTask && spec.Strategy is not (null or "single" or "ddp") ? $"--strategy {spec.Strategy}" : null;
    }

    private static TaskOptions OptionsOf(JobSpec spec, ReadingGroup group)
    {
        int workers = Math.Max(spec.Workers ?? 1, LaunchSettings.ReadElastic(spec, null)?.Most ?? 1);
        Collectives.ProcessGroupOptions? place = LauncherEnvironment.HasRank() ? LauncherEnvironment.Read() : null;
        return ValuesOf(spec) with
        {
            Pretrained = PretrainedChoice.PathOf(spec),
            Group = group,
            Workers = (place?.LocalWorldSize ?? workers, Math.Max(workers, place?.WorldSize ?? 1)),
            NeedsFixedShapes = spec.SequenceParallel || spec.Strategy == MeshTraining.Pipeline
                || (spec.Mesh is { } mesh && Training.MeshShape.Parse(mesh)[Training.MeshShape.Pipeline] > 1),
            // Moving a model to another device needs its weights.
            DefersWeights = spec is { Strategy: MeshTraining.Sharded or MeshTraining.Pipeline or MeshTraining.Mesh, Device: null or "cpu" },
            Progress = new ReadingLines(spec.Workload!).Report,
        };
    }
}
