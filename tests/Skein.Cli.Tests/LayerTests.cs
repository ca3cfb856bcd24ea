using System.Text.RegularExpressions;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests;

public sealed class LayerTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public void Folders_of_Data_use_only_lower_layers() => FolderLayers.Check(
        typeof(Skein.Data.Table).Assembly,
        "Storage+Tables",
        "Preprocessing",
        "Anomalies",
        "Prediction",
        "Images Texts",
        "Detection",
        // Masks come in the detectors' annotation formats too.
        "Segmentation",
        "Schemas");

    [Fact]
    [Trait("Tier", "Full")]
    public void Folders_of_Workloads_use_only_lower_layers() => FolderLayers.Check(
        typeof(Workloads.Workload).Assembly,
        "Benchmark Fetching Models Transformers",
        // Workload lists the built-in workloads.
        ".+Tasks+Scheduling+Language+Ratings",
        "Recovery",
        "Pretrained Recommending Tables",
        "Anomalies Images FineTuning+Texts Trees",
        "Blending Detection Forecasting Segmentation Pretraining",
        "Trained");

    [Fact]
    public void Folders_of_Export_use_only_lower_layers() => FolderLayers.Check(
        typeof(Skein.Export.ModelExporter).Assembly,
        "Options",
        "Graphs",
        // Capturing a module lowers its trace and verifies the result.
        "Capture+Lowering+Verification",
        "Gradients Pruning Quantizing",
        "Models",
        ".");

    [Fact]
    [Trait("Tier", "Full")]
    public void Jobs_names_no_task()
    {
        // The language task's folder also holds the transformer and the options of the built-in workload.
        string[] folders = [.. TaskRegistry.All.Select(static task => task.GetType().Namespace!).Except(["Skein.Workloads.Language"])];
        // From the sources, because constants leave no reference in an assembly.
        IEnumerable<string> names =
            from type in typeof(LearningTask).Assembly.GetTypes()
            where !type.IsNested && type != typeof(NamedTask) && type.IsSubclassOf(typeof(LearningTask))
            select type.Name;
        var task =
            new Regex($@"\b({string.Join('|', [.. names, .. folders.Select(static name => name["Skein.".Length..])])})\b|ModelTasks\.");

        Assert.Matches(task, "using Skein.Workloads.Blending;");
        Assert.Empty(
            from file in Directory.GetFiles(Repository.PathOf("src/Skein.Jobs"), "*.cs", SearchOption.AllDirectories)
            from line in File.ReadLines(file)
            where task.IsMatch(line)
            select $"{Path.GetFileName(file)}: {line}");
    }

    [Fact]
    public void Jobs_tests_no_federated_tasks_type()
    {
        string tasks = $"({nameof(SchemaFederation)}|{nameof(WorkloadTask)})";
        var test = new Regex($@"\b(is|not|as) {tasks}\b|\({tasks}\)|^\s*{tasks}\b.*=>");

        Assert.Empty(
            from file in Directory.GetFiles(Repository.PathOf("src/Skein.Jobs"), "*.cs", SearchOption.AllDirectories)
            from line in File.ReadLines(file)
            where test.IsMatch(line)
            select $"{Path.GetFileName(file)}: {line}");
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Folders_of_Jobs_use_only_lower_layers()
    {
        string[] upward = FolderLayers.Violations(
            typeof(JobSpec).Assembly,
            "Commands",
            "Specification",
            "Settings",
            "Status",
            // A resolved job holds its strategy, which reads the job and adds to its configuration and summary.
            "RemoteRuns Resolving+Strategies+Results",
            "Workers",
            "Launching Functions",
            "Federated",
            ".",
            "Benchmark Planning Records Replay Tuning");
        string[] allowed =
        [
            // The public JobSpec.Validate runs the first stage.
            "Specification/JobSpec uses Federated/FederatedTraining",
            "Specification/JobSpec uses Resolving/JobResolver",
            "Specification/JobSpec uses Strategies/StrategyTable",
            // The public JobSpec.ToRepeatable locates the data and the pretrained model.
            "Specification/JobSpec uses Settings/DataChoice",
            "Specification/JobSpec uses Settings/PretrainedChoice",
            // A strategy joins with its worker, which also names the team and the fold that only the workers' code reads.
            "Strategies/Worker uses Workers/FoldFit",
            "Strategies/Worker uses Workers/NetworkTeam",
            // JobOption.AppliesTo finds a strategy by its name.
            "Specification/JobOption uses Strategies/StrategyKind",
            "Specification/JobOption uses Strategies/StrategyTable",
        ];
        Assert.Empty(upward.Except(allowed));
        Assert.Empty(allowed.Except(upward));
    }
}
