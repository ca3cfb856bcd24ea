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
}
