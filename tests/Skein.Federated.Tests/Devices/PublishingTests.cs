using Skein.Federated.Server;
using Skein.Training.Data;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

[Trait("Tier", "Full")]
public sealed class PublishingTests : IDisposable
{
    private readonly LocalFederation federation = new();

    public void Dispose() => federation.Dispose();

    // The weight is 1 - 0.8^round. Of the rounds 2, 4, 6 and 7, the fourth is closest to the test data's 0.6.
    [Theory]
    [InlineData(false, 2, 4)]
    [InlineData(true, 4, 7)]
    public async Task A_training_that_gets_worse_keeps_its_better_model_published(bool always, int number, int round)
    {
        using InMemoryDataset test = Constant(1, 0.6f);
        FederatedServerOptions options = federation.Options(7, 1) with { PublishEvery = 2, AlwaysPublish = always, TestData = test };
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, options);

        await TrainAsync(federation.DeviceOptions(server, 0), 4, 1);

        Assert.Equal((number, round), (server.Published!.Number, server.Published.Round));
        Assert.Equal(Math.Pow(0.4 - Math.Pow(0.8, round), 2), server.Published.Metrics["loss"], 1e-6);
    }
}
