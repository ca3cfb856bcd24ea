using Skein.Cli.Tests.Faults;
using Skein.Core.Files;

namespace Skein.Cli.Tests;

[Trait("Tier", "Full")]
public sealed class ServerCompressionTests
{
    [Theory]
    [InlineData("fp16", 2.0)]
    [InlineData("none", null)]
    public async Task The_summary_has_the_ratio_of_the_pushes(string compression, double? expected)
    {
        using var run = new TemporaryDirectory("skein-test-");
        var job = new JobSpec { Workload = "digits", Strategy = "parameter-server", MaxSteps = 2, RunDirectory = run.FullPath };

        TrainSummary summary = await ThreadCluster.TrainAsync(job with { Compression = compression }, workers: 2);

        Assert.Equal(expected, summary.CompressionRatio is { } ratio ? Math.Round(ratio, 1) : null);
    }
}
