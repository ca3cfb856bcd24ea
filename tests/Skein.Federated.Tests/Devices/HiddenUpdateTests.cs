using System.Net;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using TorchSharp;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A coordinator that is not to know what devices have learnt, and real devices, all in this process.</summary>
[Trait("Tier", "Full")]
public sealed class HiddenUpdateTests : IDisposable
{
    private const int Parameters = (64 * 128) + 128 + (128 * 10) + 10;
    private static readonly Workload Digits = Workload.Find("digits")!;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-hidden-").FullName;
    private readonly WorkloadData data = Digits.LoadDataAsync(CancellationToken.None).Result;
    private readonly IReadOnlyList<IReadOnlyList<int>> parts;

    public HiddenUpdateTests() => parts = new DirichletPartition(0.5).Divide(data.Train, 4, seed: 1);

    private string State => Path.Combine(folder, "state");

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task A_device_that_is_lost_after_it_has_shared_its_secrets_changes_no_bit_of_the_others_sum()
    {
        FederatedServerOptions options = Options(rounds: 2) with
        {
            SecureAggregation = true,
            Clients = 4,
            RoundTime = TimeSpan.FromSeconds(10),
        };
        await using FederatedServer server = await StartAsync(options);
        Task<int>[] devices = [.. Enumerable.Range(0, 3).Select(client => TakePartAsync(server.Endpoint, client))];
        using (var state = new DeviceState(Path.Combine(folder, "lost")))
        using (var coordinator = new CoordinatorConnection(OptionsOf(server.Endpoint, 3), state))
        {
            using var limit = new CancellationTokenSource(LocalFederation.Timeout);
            await coordinator.EnrolAsync(limit.Token);
            TrainingTask? task = null;
            while (task is null) task = (await coordinator.NextTaskAsync(new(), limit.Token)).Training;
            var member = new SumMember(coordinator, task, state.Identity, known: null);
            Assert.NotNull(await member.HideAsync(static _ => new long[Parameters + 1], limit.Token));
        }

        RoundRecord[] rounds = await RoundsOfAsync(server);
        int[] counted = await Task.WhenAll(devices);
        Assert.Equal([2, 2, 2], counted);
        Assert.Equal(
            [(4, 3, true), (3, 3, true)], rounds.Select(static one => (one.Round.Selected, one.Round.Arrived, one.Round.IsApplied)));
        Assert.Null(rounds[0].Round.Loss);
        Assert.Equal(await SimulateAsync(rounds: 2), ParameterChecksum.Of(server.Model));

        IReadOnlyList<LedgerEntry> ledger = RoundLedger.Verify(Path.Combine(State, RoundLedger.FileName), out _);
        Assert.Equal(["3"], ledger[0].Dropped);
        Assert.True(ledger[0].IsSecure);
        Assert.Equal(ParameterChecksum.Of(server.Model), ledger[^1].Model);
    }

    [Fact]
    public async Task A_coordinator_that_is_started_again_in_the_middle_of_a_secure_sum_goes_on_with_it()
    {
        FederatedServerOptions options = Options(rounds: 2) with { SecureAggregation = true };
        FederatedServer server = await StartAsync(options);
        options = options with { Listen = server.Endpoint };
        using var isStartedAgain = new ManualResetEventSlim();
        Task<int>[] devices =
            [.. Enumerable.Range(0, 3).Select(client => TakePartAsync(options.Listen, client, client == 2 ? isStartedAgain : null))];
        // The first two have to wait for the third, whose training has begun.
        await Poll.UntilAsync(() => File.Exists(Path.Combine(folder, "device-2", "member")));
        await server.DisposeAsync();
        server = await StartAsync(options);
        isStartedAgain.Set();
        // At whichever step it is then.
        await Poll.UntilAsync(() => Directory.Exists(Path.Combine(State, "sums")));
        await server.DisposeAsync();
        await using FederatedServer last = await StartAsync(options);
        RoundRecord[] rounds = await RoundsOfAsync(last);
        Assert.All(rounds, static round => Assert.Equal(3, round.Round.Arrived));
        await Task.WhenAll(devices);
        Assert.Equal(await SimulateAsync(rounds: 2), ParameterChecksum.Of(last.Model));
    }

    // By how much the model differs from one without noise, times the clients: the noise on the sum, in units of what it was clipped to.
    [Theory]
    [InlineData(false, false, 1)]
    [InlineData(true, false, 1.2247)]
    [InlineData(false, true, 1.7321)]
    public async Task The_sum_of_devices_updates_has_the_noise_that_was_asked_for(bool isSecure, bool isLocal, double deviation)
    {
        const int Clients = 3;
        double budget = isLocal ? 12 : 6;
        FederatedServerOptions options = Options(rounds: 3) with
        {
            SecureAggregation = isSecure,
            CreatePrivacy = () => new ClientPrivacy(1, 1e-5) { Population = Clients, IsLocal = isLocal, Budget = budget },
        };
        await using FederatedServer server = await StartAsync(options);
        Task<int>[] devices = [.. Enumerable.Range(0, Clients).Select(client => TakePartAsync(server.Endpoint, client))];
        // The budget is enough for one round, and not for two.
        RoundRecord round = Assert.Single(await RoundsOfAsync(server));
        await Task.WhenAll(devices);
        Assert.InRange(round.Round.Privacy!.Epsilon, budget * 2 / 3, budget);
        Assert.Equal(round.Round.Privacy.Epsilon, RoundLedger.Verify(Path.Combine(State, RoundLedger.FileName), out _)[0].Privacy!.Epsilon);

        using FederatedSimulation simulation = Simulate(new ClientPrivacy(0.05, 1e-5, new Random(1).NextBytes));
        await simulation.RunRoundAsync();
        double squares = simulation.Model.parameters().Zip(server.Model.parameters())
            .Sum(static pair => (pair.First - pair.Second).square().sum().ToDouble());
        Assert.InRange(Math.Sqrt(squares / Parameters) * Clients, 0.97 * deviation, 1.03 * deviation);
    }

    [Fact]
    public async Task A_round_that_has_drawn_too_few_for_a_secure_sum_has_the_noise_of_any_other()
    {
        static ClientPrivacy CreatePrivacy() => new(1, 1e-5) { Population = 1 };
        await using FederatedServer server = await StartAsync(
            Options(rounds: 1) with { MinimumClients = 1, SecureAggregation = true, CreatePrivacy = CreatePrivacy });
        await Task.WhenAll(TakePartAsync(server.Endpoint, 0), RoundsOfAsync(server));
        using var simulation = new FederatedSimulation(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, [parts[0]])
        {
            Privacy = CreatePrivacy(),
            SecureAggregation = true,
        };
        Assert.Empty((await simulation.RunRoundAsync()).Members);
        // Each has a variance of 1.5.
        double squares = simulation.Model.parameters().Zip(server.Model.parameters())
            .Sum(static pair => (pair.First - pair.Second).square().sum().ToDouble());
        Assert.InRange(squares / Parameters, 2.75, 3.25);
    }

    [Fact]
    public async Task Devices_hide_their_single_samples_by_the_noise_that_was_asked_for()
    {
        // One step on all samples.
        var local = new LocalTraining(Epochs: 1, BatchSize: 1000, LearningRate: 0.1);
        FederatedServerOptions options = Options(rounds: 1) with
        {
            Local = local,
            SamplesPerClient = 400,
            CreatePrivacy = static () => new SamplePrivacy(1, 1e-5) { Clip = 0.5 },
        };
        await using FederatedServer server = await StartAsync(options);
        Task<int>[] devices = [.. Enumerable.Range(0, 3).Select(client => TakePartAsync(server.Endpoint, client))];
        RoundRecord round = Assert.Single(await RoundsOfAsync(server));
        await Task.WhenAll(devices);
        Assert.Null(round.Round.Loss);
        RoundPrivacy spent = round.Round.Privacy!;
        Assert.Equal((PrivacyScope.Samples, 1, 1), (spent.Scope, spent.SamplingRate, spent.Steps));
        Assert.Equal(spent, RoundLedger.Verify(Path.Combine(State, RoundLedger.FileName), out _)[0].Privacy);

        using FederatedSimulation simulation = Simulate(new SamplePrivacy(0.05, 1e-5, new Random(1).NextBytes) { Clip = 0.5 }, local);
        await simulation.RunRoundAsync();
        double squares = simulation.Model.parameters().Zip(server.Model.parameters())
            .Sum(static pair => (pair.First - pair.Second).square().sum().ToDouble());
        // The noise of three clients on the sum over the 400 samples that each is said to have, times the step.
        double deviation = Math.Sqrt(squares / Parameters) * 3 * 400 / (0.1 * 0.5);
        Assert.InRange(deviation / Math.Sqrt(3), 0.97, 1.03);
    }

    [Fact]
    public async Task Devices_tell_how_good_the_model_is_for_each_of_them_and_take_part_with_known_members_only()
    {
        IReadOnlyList<int>[] tested = [.. Enumerable.Range(0, 3).Select(client => (int[])[.. Enumerable.Range(client * 100, 100)])];
        await using FederatedServer server = await StartAsync(Options(rounds: 2));
        Task<int>[] devices =
            [.. tested.Select((samples, client) => TakePartAsync(server.Endpoint, client, testSamples: samples))];
        RoundRecord[] rounds = await RoundsOfAsync(server);
        await Task.WhenAll(devices);

        using FederatedSimulation simulation = Simulate(privacy: null);
        await simulation.RunRoundAsync();
        await AssertEqualAsync(rounds[1].ClientsBefore!);
        await simulation.RunRoundAsync();
        await AssertEqualAsync(ClientEvaluation.Of([.. server.ClientEvaluations.Values])!);

        async Task AssertEqualAsync(ClientEvaluation evaluation)
        {
            double[] accuracies = [.. (await simulation.MeasureClientsAsync(data.Test, tested))!];
            Assert.Equal(accuracies.Average(), evaluation.Accuracy!.Value, 1e-9);
            Assert.Equal(accuracies.Min(), evaluation.WorstDecile!.Value, 1e-9);
            Assert.Equal(accuracies.Average(one => Math.Pow(one - accuracies.Average(), 2)), evaluation.Variance!.Value, 1e-9);
            ClientEvaluation? simulated = await simulation.EvaluateClientsAsync([0, 1, 2], data.Test, tested);
            Assert.Equal(evaluation.Variance.Value, simulated!.Variance!.Value, 1e-9);
        }
    }

    private static Task<FederatedServer> StartAsync(FederatedServerOptions options) =>
        FederatedServer.StartAsync(Digits.CreateModel("mlp", 1), Digits.Loss, options);

    private FederatedServerOptions Options(int rounds) => new()
    {
        Rounds = rounds,
        MinimumClients = 3,
        Seed = 1,
        State = State,
        Listen = new IPEndPoint(IPAddress.Loopback, LoopbackPorts.Free()),
    };

    private FederatedClientOptions OptionsOf(IPEndPoint server, int client) => new()
    {
        Server = new Uri($"https://{server}"),
        TokenFile = Path.Combine(State, "enrolment.token"),
        ServerCertificate = Path.Combine(State, "server.crt"),
        StateDirectory = Path.Combine(folder, $"device-{client}"),
        Client = client,
    };

    private async Task<int> TakePartAsync(
        IPEndPoint server, int client, ManualResetEventSlim? gate = null, IReadOnlyList<int>? testSamples = null)
    {
        using var device = new FederatedClient(Digits.CreateModel("mlp", 2), Loss, data.Train, OptionsOf(server, client), parts[client])
        {
            TestData = testSamples is null ? null : data.Test,
            TestSamples = testSamples,
        };
        return await device.RunAsync().WaitAsync(LocalFederation.Timeout);

        Tensor Loss(Tensor output, Tensor labels)
        {
            Assert.True(gate?.Wait(LocalFederation.Timeout) ?? true);
            return Digits.Loss(output, labels);
        }
    }

    private async Task<string> SimulateAsync(int rounds)
    {
        using FederatedSimulation simulation = Simulate(privacy: null);
        for (int round = 0; round < rounds; round++) await simulation.RunRoundAsync();
        return ParameterChecksum.Of(simulation.Model);
    }

    private FederatedSimulation Simulate(DifferentialPrivacy? privacy, LocalTraining? local = null) =>
        new(static () => Digits.CreateModel("mlp", 1), Digits.Loss, data.Train, [.. parts.Take(3)])
        {
            Seed = 1,
            Privacy = privacy,
            SamplesPerClient = 400,
            Local = local ?? new LocalTraining(Epochs: 1, BatchSize: 16, LearningRate: 0.1),
        };
}
