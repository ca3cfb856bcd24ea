using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed class LayerTests
{
    [Fact]
    public void Folders_of_Data_use_only_lower_layers() => FolderLayers.Check(
        typeof(Skein.Data.Table).Assembly,
        "Storage+Tables",
        "Preprocessing",
        "Prediction",
        "Images Texts",
        "Schemas");

    [Fact]
    public void Folders_of_Workloads_use_only_lower_layers() => FolderLayers.Check(
        typeof(Workloads.Workload).Assembly,
        "Fetching Models Transformers",
        // Workload lists the built-in workloads.
        ".+Tasks+Language+Ratings",
        "Pretrained Tables",
        "Images FineTuning+Texts",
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
    public void Folders_of_Jobs_use_only_lower_layers() => FolderLayers.Check(
        typeof(JobSpec).Assembly,
        // A specification validates itself against every strategy, and a resolved job carries its runner.
        ".+Commands+Specification+Settings+Strategies+Results+Workers+Launching+RemoteRuns+Functions+Federated",
        "Planning Replay Tuning");
}
