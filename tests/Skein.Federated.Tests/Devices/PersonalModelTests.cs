using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using Skein.Training.Compression;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary><see cref="FedPer"/> and <see cref="Ditto"/> on real devices.</summary>
[Trait("Tier", "Full")]
public sealed class PersonalModelTests : IDisposable
{
    // The layers before the head have 12 + 8 parameters, the head 5, and batch norm 8 statistics.
    private const int BodyLength = 20, ModelLength = 33, Rounds = 3;

    private static readonly LocalTraining Local = new(Epochs: 2, BatchSize: 4, LearningRate: 0.05);
    private static readonly int[][] Clients = [.. Enumerable.Range(0, 24).Chunk(8)];

    private readonly LocalFederation federation = new();
    private readonly InMemoryDataset data = new(arange(48f).sin().reshape(24, 2), arange(24f).reshape(24, 1) / 12);

    public void Dispose()
    {
        data.Dispose();
        federation.Dispose();
    }

    [Theory]
    [InlineData("fedper", "secure")]
    [InlineData("fedper", "compressed")]
    [InlineData("fedper", "sampled")]
    [InlineData("ditto", "secure")]
    [InlineData("ditto", "compressed")]
    public async Task Devices_get_the_models_of_the_simulation(string strategy, string variant)
    {
        FederatedServerOptions options = CreateOptions(strategy, clients: 3) with
        {
            SecureAggregation = variant == "secure",
            Fraction = variant == "sampled" ? 0.6 : 1,
            Compression = variant == "compressed" ? CompressionSpec.Parse("topk:0.5") : null,
            ModelCompression = variant == "compressed" ? CompressionSpec.Parse("int8") : null,
        };
        await using FederatedServer server = await StartAsync(options);

        float[][] personal = await Task.WhenAll(Enumerable.Range(0, 3).Select(one => JoinAsync(federation.DeviceOptions(server, one))));
        await RoundsOfAsync(server);

        (float[] shared, float[][] expected) = await SimulateAsync(options);
        Assert.Equal(shared, ListValues(server.Model));
        Assert.Equal(expected, personal);
        Assert.DoesNotContain(shared, personal);
    }

    [Fact]
    public async Task Ditto_sends_what_FedAvg_sends_and_FedPer_only_the_shared_layers()
    {
        List<Update> plain = await RecordAsync("fedavg");
        List<Update> ditto = await RecordAsync("ditto");
        List<Update> fedPer = await RecordAsync("fedper");

        Assert.Equal(plain, ditto);
        Assert.Equal(Enumerable.Repeat(4L * ModelLength, Rounds), ditto.Select(static update => update.Bytes));
        Assert.Equal(Enumerable.Repeat(4L * BodyLength, Rounds), fedPer.Select(static update => update.Bytes));

        async Task<List<Update>> RecordAsync(string strategy)
        {
            string state = Path.Combine(federation.Folder, strategy);
            await using FederatedServer server = await StartAsync(CreateOptions(strategy, clients: 1) with { State = state });
            FederatedClientOptions device = federation.DeviceOptions(server, 0) with { StateDirectory = $"{state}-device" };
            List<object> sent = [];
            await JoinAsync(device with { Sent = new(device) { Observer = sent.Add } });
            return [.. sent.OfType<Update>()];
        }
    }

    [Theory]
    [InlineData("fedper", "personal-2")]
    [InlineData("ditto", "personal-2")]
    [InlineData("fedper", "update")]
    public async Task A_restart_of_both_sides_before_an_update_is_accepted_changes_nothing(string strategy, string lastFile)
    {
        FederatedServerOptions options = CreateOptions(strategy, clients: 1);
        await using (FederatedServer first = await StartAsync(options))
        {
            DeviceFiles.Observer.Value = path =>
            {
                if (Path.GetFileName(path) == lastFile && File.Exists(path)) throw new OperationCanceledException();
            };
            await Assert.ThrowsAnyAsync<OperationCanceledException>(() => JoinAsync(federation.DeviceOptions(first, 0)));
            DeviceFiles.Observer.Value = null;
        }

        await using FederatedServer server = await StartAsync(options);
        FederatedClientOptions device = federation.DeviceOptions(server, 0);

        float[] expected = (await SimulateAsync(options)).Personal[0];
        Assert.Equal(expected, await JoinAsync(device));
        Assert.Equal(expected, await JoinAsync(device));
        Assert.Equal(2, Directory.GetFiles(device.StateDirectory, "personal-*").Length);
    }

    [Fact]
    public async Task A_late_device_is_warned_and_a_foreign_or_cut_model_is_refused()
    {
        await using FederatedServer server = await StartAsync(CreateOptions("fedper", clients: 1));
        FederatedClientOptions first = federation.DeviceOptions(server, 0);
        FederatedClientOptions late = federation.DeviceOptions(server, 1) with { Logger = federation };
        await JoinAsync(first);
        await RoundsOfAsync(server);

        Assert.Equal(ListValues(server.Model), await JoinAsync(late));
        await federation.LoggedAsync("head is untrained");

        string file = Path.Combine(first.StateDirectory, "personal-3");
        File.Copy(file, Path.Combine(late.StateDirectory, "personal-3"));
        await File.WriteAllBytesAsync(file, []);
        Assert.Matches("personal-3", (await Assert.ThrowsAsync<FederatedException>(() => JoinAsync(late))).Message);
        Assert.Matches("personal-3", (await Assert.ThrowsAsync<FederatedException>(() => JoinAsync(first))).Message);
    }

    [Fact]
    public async Task Edge_devices_and_other_settings_are_refused_by_name()
    {
        FederatedServerOptions options = CreateOptions("fedper", clients: 1);
        await using (FederatedServer server = await StartAsync(options))
        {
            FederatedClientOptions device = federation.DeviceOptions(server, 0);
            using var edge = new DeviceClient(device);
            var refusal = await Assert.ThrowsAsync<FederatedException>(
                () => edge.DownloadPackageAsync([], largest: 1, static () => null!, CancellationToken.None));
            Assert.Matches("edge devices.*FedPer", refusal.Message);
        }

        Assert.Matches(@"FedPer\(1\), not FedPer\(2\)", await RefuseAsync(layers: 2));
        Assert.Matches("fedper:3", await RefuseAsync(layers: 3));

        async Task<string> RefuseAsync(int layers) => (await Assert.ThrowsAsync<FederatedException>(
            () => StartAsync(options with { CreateStrategy = () => new FedPer(layers) }))).Message;
    }

    [Fact]
    public void DP_SGD_continues_only_from_a_head_that_it_has_trained()
    {
        using var folder = new DeviceState(federation.Folder);
        var state = new PersonalState(folder, new() { HeadLength = 1 }, [0]);
        var round = new LocalRound(1, 0, 0, [], Local, null, new(PrivacyScope.Samples, 0.5, 1, 1, 1, 0, 0), 4);

        state.Write(round, [1]);
        state.Write(round with { Round = 2, PrivateSteps = null }, [2]);

        Assert.Equal([1], state.Read(round with { Round = 2 })!);
        Assert.Throws<FederatedException>(() => state.Read(round with { Round = 3 }));
        Assert.Throws<FederatedException>(() => state.Write(round, [float.NaN]));
    }

    private static TorchSharp.Modules.Sequential CreateModel(float phase)
    {
        var model = nn.Sequential(nn.Linear(2, 4), nn.BatchNorm1d(4), nn.Tanh(), nn.Linear(4, 1));
        using var noGradient = no_grad();
        foreach (Tensor parameter in model.parameters()) parameter.copy_((arange(parameter.numel()) + phase).cos().view_as(parameter));
        return model;
    }

    private static float[] ListValues(nn.Module model) =>
        [.. model.state_dict().Values.Where(static one => one.is_floating_point()).SelectMany(static one => one.data<float>().ToArray())];

    private static Task<FederatedServer> StartAsync(FederatedServerOptions options) =>
        FederatedServer.StartAsync(CreateModel(phase: 0), SquaredError, options);

    private FederatedServerOptions CreateOptions(string strategy, int clients) => federation.Options(Rounds, clients) with
    {
        Local = Local,
        CreateStrategy = () => strategy switch
        {
            "fedper" => new FedPer(1),
            "ditto" => new Ditto(0.5),
            _ => new FedAvg(),
        },
    };

    // A device starts with other weights, so its head must come from the coordinator.
    private async Task<float[]> JoinAsync(FederatedClientOptions options)
    {
        int[] samples = Clients[options.Client!.Value];
        using var device = new FederatedClient(CreateModel(phase: 1), SquaredError, data, options, samples) { TestData = data };
        await device.RunAsync().WaitAsync(LocalFederation.Timeout);
        float[] values = ListValues(device.Model);
        if (!device.HasPersonalModel) return values;

        Assert.Equal(MeasureLoss(), device.PersonalEvaluation!.Loss, 1e-5);
        device.LoadSharedModel();
        Assert.Equal(MeasureLoss(), device.SharedEvaluation!.Loss, 1e-5);
        return values;

        double MeasureLoss() => SquaredError(device.Model.call(data.Features), data.Labels).item<float>();
    }

    private async Task<(float[] Shared, float[][] Personal)> SimulateAsync(FederatedServerOptions options)
    {
        using var simulation = new FederatedSimulation(static () => CreateModel(phase: 0), SquaredError, data, Clients[..options.Clients])
        {
            Strategy = options.CreateStrategy(),
            Local = Local,
            Fraction = options.Fraction,
            Compression = options.Compression,
            ModelCompression = options.ModelCompression,
            Workers = 1,
        };
        while (simulation.Rounds < Rounds) await simulation.RunRoundAsync();
        return (ListValues(simulation.Model), [.. simulation.MeasuredClients.Select(ListPersonal)]);

        float[] ListPersonal(int client)
        {
            using nn.Module model = simulation.CreateClientModel(client);
            return ListValues(model);
        }
    }
}
