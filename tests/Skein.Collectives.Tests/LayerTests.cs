using Skein.TestKit;

namespace Skein.Collectives.Tests;

public sealed class LayerTests
{
    [Fact]
    [Trait("Tier", "Full")]
    public void Folders_use_only_lower_layers() => FolderLayers.Check(
        typeof(ProcessGroup).Assembly,
        "Primitives",
        "Connections Native Reduction",
        "Stores",
        "Configuration",
        "Operations+Recording",
        "Membership",
        "Transports",
        "Algorithms",
        ".+Calls+Memory",
        "Simulation");
}
