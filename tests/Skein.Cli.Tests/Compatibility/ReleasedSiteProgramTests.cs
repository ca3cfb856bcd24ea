using System.Text.Json;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>The half-trained federations of <see cref="ReleasedSitePrograms"/> resume, and end as they did with the release.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedSiteProgramTests
{
    [Theory]
    [InlineData("583eea65")]
    [InlineData("eee8a3ee")]
    public async Task Sites_with_their_own_loops_continue_with_their_optimizers_schedulers_and_registered_state(string release)
    {
        using var files = new ReleaseScenario($"{release}/site-programs");
        Dictionary<string, float[]>[] sites = await ReleasedSitePrograms.RunLoopsAsync(files.Folder);
        files.For("program").Single().AssertMatches(JsonSerializer.Serialize(sites));
    }

    [Fact]
    public async Task A_coordinator_restores_the_fields_of_a_custom_strategy()
    {
        using var files = new ReleaseScenario("583eea65/custom-strategy");
        float[] weights = await ReleasedSitePrograms.RunStrategyAsync(files.Folder);
        files.For("program").Single().AssertMatches(JsonSerializer.Serialize(weights));
    }
}
