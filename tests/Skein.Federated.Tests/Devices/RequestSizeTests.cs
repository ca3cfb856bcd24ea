using System.Collections.Concurrent;
using System.Net;
using Google.Protobuf;
using Grpc.Net.Client;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Server;
using Skein.Federated.Tests.Statistics;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>Requests that pass a proxy's limit of 1 MB, and the error if one does not.</summary>
[Trait("Tier", "Full")]
public sealed class RequestSizeTests : IDisposable
{
    private const int Limit = 1_000_000;

    private readonly LocalFederation federation = new();
    private readonly ConcurrentQueue<IMessage> sent = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData(300_000, 2)]
    [InlineData(600_000, 3)]
    public async Task A_large_update_arrives_in_several_requests(int length, int requests)
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Create(), SquaredError, federation.Options(1, clients: 1));
        using var data = new InMemoryDataset(linspace(0, 1, length).unsqueeze(0), ones(1, 1));
        using var device = new FederatedClient(Create(), SquaredError, data, Observe(server, 0));

        await Task.WhenAll(device.RunAsync(), RoundsOfAsync(server)).WaitAsync(LocalFederation.Timeout);

        Assert.True(server.Model.parameters().Single().allclose(0.2 * linspace(0, 1, length), atol: 1e-6));
        long[] starts = [.. from part in sent.OfType<UploadPart>() where part.Update is not null select part.Offset];
        Assert.Equal(requests, starts.Length);
        Assert.InRange(starts[1], 1, Limit);

        nn.Module<Tensor, Tensor> Create()
        {
            var model = nn.Linear(length, 1, hasBias: false);
            nn.init.zeros_(model.weight);
            return model;
        }
    }

    [Fact]
    public async Task A_large_masked_answer_arrives_in_several_requests()
    {
        string[] cities = [.. Enumerable.Range(10, 50).Select(static city => $"city {city}")];
        var preparation = new FederatedPreparation(
            new([], [new CategoryPlan("city", [])]) { MinimumCount = 3 },
            static pooled => (Line(), string.Join(',', pooled.Categories["city"])));
        FederatedServerOptions options = federation.Options(1, clients: 3) with { SecureAggregation = true, MinimumClients = 3 };
        await using FederatedServer server = await FederatedServer.StartWithStatisticsAsync(preparation, SquaredError, options);

        IEnumerable<Task<string>> devices = Enumerable.Range(0, 3)
            .Select(client => DeviceStatistics.ContributeAsync(Observe(server, client), SurveyTests.Columns(new double[50], cities)));
        string[] agreed = await Task.WhenAll(devices).WaitAsync(LocalFederation.Timeout);

        Assert.Equal(cities, agreed[0].Split(','));
        Assert.Contains(sent, static message => message is AnswerPart { Piece: 1 });
        var requests = sent.OfType<AnswerPart>().GroupBy(static part => (part.Round, part.Piece), static part => part.CalculateSize());
        Assert.All(requests, static sizes => Assert.InRange(sizes.Sum(), 1, Limit));
    }

    [Fact]
    public async Task A_request_that_a_proxy_finds_too_large_is_named_and_not_repeated()
    {
        using var proxy = new RefusingProxy();
        var address = new Uri("https://coordinator.invalid");
        using var grpc = GrpcChannel.ForAddress(address, new() { HttpHandler = proxy });
        using var channel = new CoordinatorChannel(new() { Server = address, TokenFile = "", StateDirectory = "" });
        var calls = new Federation.FederationClient(grpc);

        Task asking = channel.AskAsync(limit => calls.AnnounceAsync(new(), cancellationToken: limit).ResponseAsync, default);

        FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => asking.WaitAsync(LocalFederation.Timeout));
        Assert.Contains("client_max_body_size", error.Message, StringComparison.Ordinal);
        Assert.Equal(1, proxy.Requests);
    }

    private FederatedClientOptions Observe(FederatedServer server, int client)
    {
        FederatedClientOptions options = federation.DeviceOptions(server, client);
        return client == 0 ? options with { Sent = new(options) { Observer = sent.Enqueue } } : options;
    }

    private sealed class RefusingProxy : HttpMessageHandler
    {
        public int Requests { get; private set; }

        protected override Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancellationToken)
        {
            Requests++;
            return Task.FromResult(new HttpResponseMessage(HttpStatusCode.RequestEntityTooLarge) { Version = HttpVersion.Version20 });
        }
    }
}
