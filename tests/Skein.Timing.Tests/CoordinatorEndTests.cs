using System.Diagnostics;
using System.Net;
using Skein.Federated.Server;
using static TorchSharp.torch;

namespace Skein.Timing.Tests;

/// <summary>A coordinator that is stopped.</summary>
public sealed class CoordinatorEndTests
{
    [Fact]
    public async Task A_coordinator_that_waits_for_devices_ends_at_once()
    {
        string folder = Directory.CreateTempSubdirectory("skein-end-").FullName;
        var server = await FederatedServer.StartAsync(
            nn.Linear(2, 1), static (output, labels) => nn.functional.mse_loss(output, labels),
            new FederatedServerOptions
            {
                Rounds = 1,
                MinimumClients = 1,
                State = folder,
                Listen = new IPEndPoint(IPAddress.Loopback, 0),
            });
        var clock = Stopwatch.StartNew();
        await server.DisposeAsync();
        Directory.Delete(folder, recursive: true);
        // Its host gives up after 5 s whoever has not ended by then.
        Assert.InRange(clock.Elapsed.TotalSeconds, 0, 4);
    }
}
