using Skein.Federated.Devices;
using Skein.Federated.Server;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;
using static TorchSharp.torch;

namespace Skein.Federated.Tests.Devices;

/// <summary>A device and a coordinator must hold the same model, and data that the model can use.</summary>
[Trait("Tier", "Full")]
public sealed class ModelAgreementTests : IDisposable
{
    private readonly LocalFederation federation = new();
    private readonly InMemoryDataset data = new(ones(4, 2), ones(4, 1));

    public void Dispose()
    {
        data.Dispose();
        federation.Dispose();
    }

    [Fact]
    public async Task Only_a_device_with_the_same_names_shapes_and_frozen_values_is_admitted()
    {
        await using FederatedServer server = await FederatedServer.StartAsync(Model(), SquaredError, federation.Options(1, 1));
        (nn.Module<Tensor, Tensor> Model, string Tensor)[] others =
        [
            (Model(frozenValue: 0.25f), "'body.bias'"), (Model(head: "output"), "'head.weight'"), (Model(features: 3), "'body.weight'"),
            (Model(isFrozen: false), "'body.bias'"), (Model(scale: 2), "'body.scale'"),
        ];
        foreach ((nn.Module<Tensor, Tensor> model, string tensor) in others)
        {
            using var own = new InMemoryDataset(ones(4, model.parameters().First().shape[1]), ones(4, 1));
            using var other = new FederatedClient(model, SquaredError, own, federation.DeviceOptions(server, 0));
            FederatedException error = await Assert.ThrowsAsync<FederatedException>(() => other.RunAsync());
            Assert.Contains(tensor, error.Message, StringComparison.Ordinal);
            await federation.LoggedAsync("client 0 (clinic A)");
        }

        // The trainable parameters are random, and differ from the coordinator's.
        using var device = new FederatedClient(Model(), SquaredError, data, federation.DeviceOptions(server, 0));
        Task<int> running = device.RunAsync();
        await RoundsOfAsync(server);
        Assert.Equal(1, await running);
        Assert.Equal(ParameterChecksum.Of(server.Model), ParameterChecksum.Of(device.Model));
    }

    [Fact]
    public void Parameters_of_equal_size_in_another_order_are_another_model()
    {
        using var first = nn.Sequential(("a", nn.Linear(2, 2)), ("b", nn.Linear(2, 2)));
        using var second = nn.Sequential(("b", nn.Linear(2, 2)), ("a", nn.Linear(2, 2)));
        Assert.NotEqual(ModuleSignature.Of(first).Digest, ModuleSignature.Of(second).Digest);
    }

    [Fact]
    public async Task A_coordinator_does_not_resume_with_other_frozen_values()
    {
        await (await StartAsync(0.5f)).DisposeAsync();
        await Assert.ThrowsAsync<FederatedException>(() => StartAsync(0.25f));
        await (await StartAsync(0.5f)).DisposeAsync();

        Task<FederatedServer> StartAsync(float frozenValue)
        {
            manual_seed(1);
            return FederatedServer.StartAsync(Model(frozenValue), SquaredError, federation.Options(1, 1));
        }
    }

    [Theory]
    [InlineData(2, false, "sample 2 of the training data")]
    [InlineData(-1, false, "sample 2 of the training data")]
    [InlineData(2, true, "sample 2 of the test data")]
    public async Task A_label_that_the_loss_rejects_is_refused_before_the_device_enrols(long label, bool isTest, string place)
    {
        using InMemoryDataset good = new(ones(3, 2), tensor([0L, 1, -100])), bad = new(ones(3, 2), tensor([0L, 1, label]));
        string state = Path.Combine(federation.Folder, "device");
        var options = new FederatedClientOptions { Server = new Uri("https://127.0.0.1:1"), TokenFile = "none", StateDirectory = state };
        using var device = new FederatedClient(nn.Linear(2, 2), CrossEntropy, isTest ? good : bad, options) { TestData = bad };
        Assert.Contains(place, (await Assert.ThrowsAsync<FederatedException>(() => device.RunAsync())).Message, StringComparison.Ordinal);
        Assert.False(Directory.Exists(state));
    }

    [Theory]
    [InlineData(2, 5)]
    [InlineData(3, 1)]
    public async Task A_coordinator_refuses_test_data_with_a_bad_label_or_width(int features, long label)
    {
        using var test = new InMemoryDataset(ones(2, features), tensor([0L, label]));
        FederatedServerOptions options = federation.Options(1, 1) with { TestData = test };
        await Assert.ThrowsAsync<FederatedException>(() => FederatedServer.StartAsync(nn.Linear(2, 2), CrossEntropy, options));
        Assert.False(Directory.Exists(options.State));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_coordinator_skips_its_test_data_for_devices_with_their_own_only_on_request(bool skips)
    {
        FederatedServerOptions options = federation.Options(1, 1) with { TestData = data, SkipsTestDataForOwnData = skips };
        await using FederatedServer server = await FederatedServer.StartAsync(Model(), SquaredError, options);
        using var device = new FederatedClient(Model(), SquaredError, data, federation.DeviceOptions(server, 0));
        Task<int> running = device.RunAsync();

        Assert.Equal(skips, Assert.Single(await RoundsOfAsync(server)).Evaluation is null);
        Assert.Equal(1, await running);
    }

    private static Tensor CrossEntropy(Tensor output, Tensor labels) => nn.functional.cross_entropy(output, labels);

    private static TorchSharp.Modules.Sequential Model(
        float frozenValue = 0.5f, string head = "head", int features = 2, bool isFrozen = true, float scale = 1)
    {
        var body = nn.Linear(features, 2);
        foreach (var parameter in body.parameters()) nn.init.constant_(parameter, frozenValue).requires_grad = !isFrozen;
        body.register_buffer("scale", tensor(scale));
        return nn.Sequential(("body", body), (head, nn.Linear(2, 1)));
    }
}
