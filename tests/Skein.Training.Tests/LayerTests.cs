using Skein.TestKit;

namespace Skein.Training.Tests;

public sealed class LayerTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public void Folders_use_only_lower_layers() => FolderLayers.Check(
        typeof(Trainer).Assembly,
        "LibTorch Reports",
        "Losses",
        "Models+Kernels",
        "Adapters",
        "State Telemetry",
        "Optimizers Compression",
        "Replication+Backends",
        "Data",
        "Strategies",
        "Callbacks Checkpointing Planning",
        "Recording",
        "Loop+Elastic+Launched+.",
        "Checks Shrinking",
        "CustomLoops",
        "Startup");

    [Fact]
    [Trait("Tier", "Full")]
    public void A_reference_to_a_higher_layer_is_reported()
    {
        string[] others = [.. new DirectoryInfo(Repository.PathOf("src/Skein.Training")).GetDirectories()
            .Select(static folder => folder.Name).Except(["Elastic"])];
        var error = Assert.Throws<InvalidOperationException>(
            () => FolderLayers.Check(typeof(Trainer).Assembly, "Elastic", string.Join('+', [".", .. others])));
        Assert.Contains("Elastic/ElasticCallback uses Loop/TrainerState", error.Message, StringComparison.Ordinal);
    }
}
