using System.Net;
using Skein.Data.Schemas;
using Skein.Edge;
using Skein.Export;
using Skein.Federated;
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
        using var limit = CancellationTokenSource.CreateLinkedTokenSource(TestContext.Current.CancellationToken);
        limit.CancelAfter(JobFederation.Timeout);
        var started = new TaskCompletionSource<IPEndPoint>(TaskCreationOptions.RunContinuationsAsynchronously);
        CoordinatorJob job = DescribeCoordinator() with { Started = server => started.SetResult(server.Endpoint) };
        Task coordinator = job.RunAsync(limit.Token);
        await await Task.WhenAny(started.Task, coordinator);
        IPEndPoint endpoint = await started.Task;
        try
        {
            await AssertOperatorAnswersAsync();
            using var edge = new EdgeClient(DescribeClient(endpoint, "edge"));
            Assert.Equal(2, edge.Published?.Number);
            var site = new DeviceJob
            {
                Options = DescribeClient(endpoint, "device-0"),
                Data = files.PathOf("partner.csv"),
                RunDirectory = files.PathOf("partner"),
            };

            await Task.WhenAll(site.RunAsync(limit.Token), edge.RunAsync(limit.Token), coordinator);

            Assert.Equal(4, edge.Published?.Number);
        }
        finally
        {
            await limit.CancelAsync();
            await coordinator.ConfigureAwait(ConfigureAwaitOptions.SuppressThrowing | ConfigureAwaitOptions.ContinueOnCapturedContext);
        }

        Assert.Equal(2, files.For("published").Count());
        Assert.Empty(files.For("published").SelectMany(CompareLines));
    }

    private CoordinatorJob DescribeCoordinator() => new()
    {
        Schema = DataSchema.Load(files.PathOf("schema.json")),
        State = files.PathOf("server"),
        RunDirectory = files.PathOf("run"),
        Listen = new IPEndPoint(IPAddress.Loopback, 0),
        Model = "linear",
        Clients = 2,
        Rounds = 4,
        LocalEpochs = 1,
        RoundInterval = TimeSpan.FromMilliseconds(100),
        PublishEvery = 1,
        ServeFor = TimeSpan.Zero,
        CreateTrainingPackage = TrainingGraph.CreatePackage,
    };

    private FederatedClientOptions DescribeClient(IPEndPoint server, string state) => new()
    {
        Server = new Uri($"https://{server}"),
        ServerCertificate = files.PathOf("server/server.crt"),
        TokenFile = files.PathOf("server/enrolment.token"),
        StateDirectory = files.PathOf(state),
    };

    private async Task AssertOperatorAnswersAsync()
    {
        foreach (RecordedCommand command in files.For("operator"))
        {
            string[] arguments = Array.ConvertAll(command.Arguments(), word => word == "server" ? files.PathOf(word) : word);
            string[] printed = await InProcess.SucceedsAsync(arguments);
            Assert.Empty(command.Differences(printed[^1]));
        }
    }

    private IReadOnlyList<string> CompareLines(RecordedCommand file) =>
        file.Differences($"[{string.Join(',', File.ReadLines(files.PathOf(file.Command)))}]");
}
