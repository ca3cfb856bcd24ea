using Skein.Edge;
using Skein.Export;
using Skein.TestKit;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>The coordinator, site and edge device of a released standing federation resume in this process.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class ReleasedFederationTests : IDisposable
{
    private readonly ReleaseScenario files = new("02aeea03/standing-federation");

    public void Dispose() => files.Dispose();

    [Fact]
    public async Task A_standing_federation_keeps_its_published_models_and_publishes_the_released_next_ones()
    {
        var federation = new ReleasedFederation(files);
        CoordinatorJob job = federation.DescribeCoordinator() with
        {
            Rounds = 4,
            RoundInterval = TimeSpan.FromMilliseconds(100),
            PublishEvery = 1,
            ServeFor = TimeSpan.Zero,
            CreateTrainingPackage = TrainingGraph.CreatePackage,
        };

        await ReleasedFederation.RunAsync(job, async (endpoint, token) =>
        {
            await AssertOperatorAnswersAsync();
            using var edge = new EdgeClient(federation.DescribeClient(endpoint, "edge"));
            Assert.Equal(2, edge.Published?.Number);
            var site = new DeviceJob
            {
                Options = federation.DescribeClient(endpoint, "device-0"),
                Data = files.PathOf("partner.csv"),
                RunDirectory = files.PathOf("partner"),
            };

            await Task.WhenAll(site.RunAsync(token), edge.RunAsync(token));

            Assert.Equal(4, edge.Published?.Number);
        });

        Assert.Equal(2, files.For("published").Count());
        Assert.Empty(files.For("published").SelectMany(CompareLines));
    }

    private async Task AssertOperatorAnswersAsync()
    {
        foreach (RecordedCommand command in files.For("operator"))
        {
            string[] arguments = Array.ConvertAll(command.Arguments(), word => word == "server" ? files.PathOf(word) : word);
            string[] printed = await InProcess.SucceedsAsync(arguments);
            command.AssertMatches(printed[^1]);
        }
    }

    private IReadOnlyList<string> CompareLines(RecordedCommand file) =>
        file.Differences($"[{string.Join(',', File.ReadLines(files.PathOf(file.Command)))}]");
}
