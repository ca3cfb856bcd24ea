using System.Net;
using Skein.Collectives;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.Training.Compression;

namespace Skein.Cli.Tests.Faults;

/// <summary>The parameter servers and the coordinator of a <see cref="ThreadCluster"/>, in this process.</summary>
internal sealed class ThreadServers(CoordinatorHost coordinator, ShardHost[] shards) : IAsyncDisposable
{
    private const string SecretVariable = "SKEIN_JOB_SECRET";

    /// <summary>Starts them, and tells the workers where they are.</summary>
    public static async Task<ThreadServers> StartAsync(ServerLaunch launch, PortRange? ports)
    {
        Environment.SetEnvironmentVariable(SecretVariable, $"{Guid.NewGuid():N}{Guid.NewGuid():N}");
        var secret = Collectives.Rendezvous.JobSecret.FromEnvironment()!;
        JobSettings settings = launch.Settings;
        var options = new CoordinatorOptions
        {
            Servers = settings.Servers,
            Workers = settings.Workers,
            Elastic = settings.Elastic,
            Settings = settings.ToJson(),
            // On a busy machine, a healthy server can miss the default of a few seconds.
            ServerHeartbeatTimeout = TimeSpan.FromMinutes(2),
        };
        var coordinator = await CoordinatorHost.StartWithinAsync(ports, options, secret, new(IPAddress.Loopback, 0), default);
        Environment.SetEnvironmentVariable(CoordinatorClient.AddressVariable, $"{coordinator.Endpoint}");
        var shard = new ParameterShardOptions
        {
            CoordinatorHost = $"{IPAddress.Loopback}",
            CoordinatorPort = coordinator.Endpoint.Port,
            Secret = secret,
            Ports = ports,
            Decoder = static method => CompressionSpec.Parse(method).CreateCodec(seed: 0).Decode,
        };
        return new(coordinator, await Task.WhenAll(Enumerable.Range(0, settings.Servers).Select(_ => ShardHost.StartAsync(shard))));
    }

    public async ValueTask DisposeAsync()
    {
        Environment.SetEnvironmentVariable(SecretVariable, null);
        Environment.SetEnvironmentVariable(CoordinatorClient.AddressVariable, null);
        foreach (ShardHost shard in shards) await shard.DisposeAsync();
        await coordinator.DisposeAsync();
    }
}
