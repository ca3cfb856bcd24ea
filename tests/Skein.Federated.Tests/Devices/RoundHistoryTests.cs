using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Federated.Server;
using static Skein.Federated.Tests.Devices.LocalFederation;

namespace Skein.Federated.Tests.Devices;

[Trait("Tier", "Full")]
public sealed class RoundHistoryTests : IDisposable
{
    private readonly LocalFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task The_rewritten_state_does_not_grow_and_keeps_every_round_and_its_cost()
    {
        (RoundRecord[] first, long early) = await TrainAsync(4);
        (RoundRecord[] all, long late) = await TrainAsync(24);

        Assert.InRange(late, 1, 1.05 * early);
        Assert.Equal(Enumerable.Range(1, 24), all.Select(static one => one.Round.Round));
        Assert.Equal(first.Select(static one => one.Model), all[..4].Select(static one => one.Model));
        Assert.Equal(24, RoundLedger.Verify(Path.Combine(federation.Folder, "state", RoundLedger.FileName), out _).Count);
    }

    private async Task<(RoundRecord[] Rounds, long StateBytes)> TrainAsync(int rounds)
    {
        FederatedServerOptions options = federation.Options(rounds, clients: 1) with
        {
            CreatePrivacy = static () => new ClientPrivacy(1, 1e-5) { IsLocal = true, Clip = 0.1, StatisticsNoiseMultiplier = 5 },
        };
        await using FederatedServer server = await FederatedServer.StartAsync(Line(), SquaredError, options);
        await LocalFederation.TrainAsync(federation.DeviceOptions(server, 0), 4, 1);
        return (await RoundsOfAsync(server), new FileInfo(Path.Combine(server.Folder, "training", "0.json")).Length);
    }
}
