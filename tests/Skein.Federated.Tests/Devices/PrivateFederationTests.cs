using System.Net;
using System.Text.Json.Nodes;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Federated.Server;
using Skein.Federated.Tests.Privacy;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>Differential privacy between a real coordinator and real devices, in this process.</summary>
[Trait("Tier", "Full")]
public sealed class PrivateFederationTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-private-").FullName;
    private readonly InMemoryDataset data = new(ones(41, 4), zeros(41, int64));

    private string StateFolder => Path.Combine(folder, "state");

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task The_stored_budget_binds_after_a_restart_and_changes_only_explicitly()
    {
        await TrainAsync(Options(1, () => Local(10, budget: 2)));
        await Assert.ThrowsAsync<FederatedException>(() => StartAsync(Options(50, () => Local(10, budget: 3))));
        await Assert.ThrowsAsync<FederatedException>(() => StartAsync(Options(50, () => Local(10, budget: 1))));

        RoundRecord[] rounds = (await TrainAsync(Options(50, () => Local(10)))).Rounds;
        Assert.InRange(rounds[^1].Round.Privacy!.Epsilon, 1.8, 2);

        rounds = (await TrainAsync(Options(50, () => Local(10, budget: 2.5)) with { ChangesBudget = true })).Rounds;
        Assert.InRange(rounds[^1].Round.Privacy!.Epsilon, 2.3, 2.5);
        Assert.Equal(rounds.Length, RoundLedger.Verify(Path.Combine(StateFolder, RoundLedger.FileName), out _).Count);
    }

    [Fact]
    public async Task A_state_with_understated_epsilon_resumes_with_the_corrected_cost_and_noise()
    {
        await TrainAsync(Options(1, () => Local(5)));
        // As older versions stored it, with the noise that they derived from the budget.
        string path = Path.Combine(StateFolder, "training", "0.json");
        JsonNode stored = JsonNode.Parse(await File.ReadAllTextAsync(path))!;
        (stored["State"] ?? stored)["Rounds"]![0]!["Round"]!["Privacy"]!["Epsilon"] = 0.8;
        await File.WriteAllTextAsync(path, stored.ToJsonString());

        RoundRecord[] rounds = (await TrainAsync(Options(2, () => Local(10, budget: 3)))).Rounds;

        double first = ExactGaussian.Epsilon(2 / 5.0), both = ExactGaussian.Epsilon(double.Hypot(2 / 5.0, 2 / 10.0));
        Assert.InRange(rounds[0].Round.Privacy!.Epsilon, first, 1.15 * first);
        Assert.InRange(rounds[1].Round.Privacy!.Epsilon, both, 1.15 * both);
    }

    [Theory]
    [InlineData(PrivacyScope.Clients, false)]
    [InlineData(PrivacyScope.Samples, false)]
    [InlineData(PrivacyScope.Samples, true)]
    public async Task The_coordinator_stores_no_count_loss_or_accuracy_of_a_device(PrivacyScope scope, bool isSecure)
    {
        FederatedServerOptions options = Options(
            1, () => scope == PrivacyScope.Samples ? new SamplePrivacy(1, 1e-5) : new ClientPrivacy(1, 1e-5), clients: 3) with
        {
            SamplesPerClient = 30,
            SecureAggregation = isSecure,
            ThreatModel = ThreatModel.HonestButCurious,
        };

        (RoundRecord[] rounds, _, int evaluations) = await TrainAsync(options);

        FederatedRound round = Assert.Single(rounds).Round;
        Assert.Equal((3, 0, null, null, 0), (round.Arrived, round.Samples, round.Loss, rounds[0].ClientsBefore, evaluations));
        string[] files = [.. Directory.GetFiles(StateFolder, "*.json", SearchOption.AllDirectories).Select(File.ReadAllText)];
        Assert.Equal(3, files.Count(static text => text.Contains("\"Samples\":1,", StringComparison.Ordinal)));
        Assert.DoesNotContain(files, static text => text.Contains("\"Samples\":41", StringComparison.Ordinal));
    }

    [Fact]
    public async Task Without_a_population_a_round_moves_the_model_by_the_mean_update()
    {
        // Three equal updates, each clipped to 0.01; the noise is about 0.0006 long.
        (_, double moved, _) = await TrainAsync(
            Options(1, static () => new ClientPrivacy(0.05, 1e-5) { Clip = 0.01 }, clients: 3) with { Clients = 1 });

        Assert.InRange(moved, 0.008, 0.012);
    }

    [Fact]
    public async Task A_device_with_a_list_of_members_sends_no_plain_update()
    {
        await using FederatedServer server = await StartAsync(Options(1, null));
        using FederatedClient device = Device(server, 0, members: Path.Combine(folder, "members"));

        await Assert.ThrowsAsync<FederatedException>(() => device.RunAsync());
        // Training would have moved the last layer from zero.
        Assert.Equal(0, device.Model.parameters().Last().abs().sum().item<float>());
    }

    private static ClientPrivacy Local(double noise, double budget = double.PositiveInfinity) =>
        new(noise, 1e-5) { IsLocal = true, Clip = 0.01, Budget = budget };

    private FederatedServerOptions Options(int rounds, Func<DifferentialPrivacy>? privacy, int clients = 1) => new()
    {
        Rounds = rounds,
        MinimumClients = clients,
        CreatePrivacy = privacy,
        State = StateFolder,
        Listen = new IPEndPoint(IPAddress.Loopback, 0),
    };

    private async Task<(RoundRecord[] Rounds, double Moved, int Evaluations)> TrainAsync(FederatedServerOptions options)
    {
        await using FederatedServer server = await StartAsync(options);
        Task devices = Task.WhenAll(Enumerable.Range(0, options.MinimumClients).Select(async client =>
        {
            using FederatedClient device = Device(server, client);
            await device.RunAsync();
        }));
        Task<RoundRecord[]> rounds = server.RoundsAsync().ToArrayAsync().AsTask();
        await devices;
        RoundRecord[] records = await rounds;
        using Sequential first = Model();
        double squares = first.parameters()
            .Zip(server.Model.parameters(), static (one, other) => (one - other).square().sum().ToDouble()).Sum();
        return (records, Math.Sqrt(squares), server.ClientEvaluations.Count);
    }

    private static Task<FederatedServer> StartAsync(FederatedServerOptions options) => FederatedServer.StartAsync(Model(), Loss, options);

    private FederatedClient Device(FederatedServer server, int client, DevicePolicy? policy = null, string? members = null) =>
        new(Model(), Loss, data, new FederatedClientOptions
        {
            Server = new Uri($"https://{server.Endpoint}"),
            TokenFile = Path.Combine(StateFolder, "enrolment.token"),
            ServerCertificate = Path.Combine(StateFolder, "server.crt"),
            StateDirectory = Path.Combine(folder, $"device-{client}"),
            Policy = policy ?? new DevicePolicy(),
            Members = members,
        })
        {
            TestData = data,
        };

    // With frozen batch norm, which every mode accepts.
    private static Sequential Model()
    {
        BatchNorm1d norm = nn.BatchNorm1d(4);
        Linear layer = nn.Linear(4, 2, hasBias: false);
        nn.init.zeros_(layer.weight);
        Sequential model = nn.Sequential(norm, layer);
        norm.eval();
        return model;
    }

    private static Tensor Loss(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);
}
