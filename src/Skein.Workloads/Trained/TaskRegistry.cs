using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Anomalies;
using Skein.Workloads.Anomalies.Spikes;
using Skein.Workloads.Blending;
using Skein.Workloads.Detection;
using Skein.Workloads.FineTuning;
using Skein.Workloads.Forecasting;
using Skein.Workloads.Images;
using Skein.Workloads.Language;
using Skein.Workloads.Pretraining;
using Skein.Workloads.Recommending;
using Skein.Workloads.Segmentation;
using Skein.Workloads.Tables;
using Skein.Workloads.Texts;
using Skein.Workloads.Trees;

namespace Skein.Workloads.Trained;

/// <summary>All tasks. Training, federation, loading, prediction and export find theirs here.</summary>
internal static class TaskRegistry
{
    private static readonly NamedTask None = new();

    /// <summary>The first task that claims a job or a schema gets it, so the most general one is last. Only tests set this.</summary>
    public static IReadOnlyList<LearningTask> All { get; set; } =
    [
        new RecommendTask(),
        new SpikeTask(),
        new AnomalyTask(),
        new SegmentationTask(),
        new DetectionTask(),
        new ForecastTask(),
        new TreeTask(),
        new AutoTask(),
        new PretrainingTask(),
        new LanguageModelTask(),
        new ImageClassificationTask(),
        new TextClassificationTask(),
        new LanguageFineTuningTask(),
        new TableNetworkTask(),
    ];

    /// <summary>The values of <c>--task</c>.</summary>
    public static IEnumerable<string> Goals => All.Reverse().SelectMany(static task => task.Traits.Goals).Distinct();

    /// <summary>Returns the plan by which a job's task prepares its table.</summary>
    public static TablePlan PlanTable(TaskOptions options) => All.OfType<RowTask>().First(task => task.Claims(options)).PlanTable(options);

    /// <summary>Returns the other tasks that learn the same from the same data, and that <c>--model</c> selects by their name.</summary>
    public static IEnumerable<LearningTask> AlternativesTo(LearningTask task) => All.Reverse().Where(other =>
        other != task && other.Traits.PreprocessingKind == task.Traits.PreprocessingKind && other.Traits.Learner?.Model == other.Name
        && other.Traits.Goals.SequenceEqual(task.Traits.Goals));

    /// <summary>Returns whether a name is that of a built-in model. Without its <c>--task</c>, gpt2 can only mean a folder.</summary>
    public static bool HasModel(string model, string? goal) => model is ImageModels.Cnn or ImageModels.ResNet or AnomalyTask.Model
        || (goal == ModelTasks.Segmentation && model == UNet.Model)
        || TableModels.Names.Contains(model) || All.Any(task => task.Traits.Learner?.Model == model)
        || (goal == ModelTasks.LanguageModel && (model == PretrainingTask.Model || LanguageModel.HasModel(model)));

    /// <summary>Returns the network to try instead of a table's linear model; null for any other model.</summary>
    public static string? FindNonLinear(string? model) => model == TableModels.Linear ? TableModels.Names[0] : null;

    /// <summary>The options that some task accepts.</summary>
    public static IEnumerable<string> Options => All.Reverse().SelectMany(static task => task.Traits.Options).Distinct();

    /// <summary>Returns the task that builds an architecture, or else the one that builds the models of named workloads.</summary>
    public static LearningTask Named(string architecture) => All.FirstOrDefault(task => task.Name == architecture) ?? None;

    /// <summary>Returns the task that stores, runs and exports a model: its own, or else the most general one with its input.</summary>
    public static LearningTask Of(ModelDescription description)
    {
        LearningTask[] readers = [.. All.Where(task => task.Traits.PreprocessingKind == description.PreprocessingKind)];
        return Array.Find(readers, task => task.Name == description.Architecture.Workload) ?? readers.LastOrDefault() ?? None;
    }
}
