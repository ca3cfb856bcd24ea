using Skein.Cli;
using Skein.Cli.Train;
using Skein.Collectives.Rendezvous;
using Skein.Hosting.Launching;
using Skein.Hosting.ParameterServers;
using Skein.Jobs.Resolving;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;

namespace Skein.EndToEnd;

/// <summary>The parameter servers of a job of <see cref="WarmWorkers"/> and their coordinator, in this process.</summary>
internal sealed class WarmServers : IAsyncDisposable
{
    private readonly CoordinatorHost coordinator;
    private readonly ShardHost[] shards;

    private WarmServers(CoordinatorHost coordinator, ShardHost[] shards)
    {
        this.coordinator = coordinator;
        this.shards = shards;
    }

    /// <summary>Where the workers register.</summary>
    public string Address => coordinator.Endpoint.ToString();

    /// <summary>Starts those that the launcher of this command would start; null where it has none.</summary>
    public static async Task<WarmServers?> StartAsync(string[] command, JobSecret secret)
    {
        if (!command.Contains("parameter-server")) return null;
        PreparedJob asked = JobResolver.PrepareData(JobResolver.Validate(TrainSyntax.Read(SkeinCommand.Create().Parse(command))));
        ServerLaunch launch =
            asked.Strategy.Launch(["skein"], new LaunchOptions { Program = "", ProcessesPerNode = asked.WorldSize }).Servers!;
        JobSettings settings = launch.Settings;
        CoordinatorHost coordinator = await CoordinatorHost.StartAsync(
            new CoordinatorOptions
            {
                Servers = settings.Servers,
                Replicas = launch.Replicas,
                Workers = settings.Workers,
                Elastic = settings.Elastic,
                Settings = settings.ToJson(),
            },
            secret);
        return new WarmServers(coordinator, await Task.WhenAll(Enumerable.Range(0, settings.Servers * launch.Replicas).Select(
            _ => ShardHost.StartAsync(new ParameterShardOptions
            {
                CoordinatorHost = coordinator.Endpoint.Address.ToString(),
                CoordinatorPort = coordinator.Endpoint.Port,
                Secret = secret,
            }))));
    }

    public async ValueTask DisposeAsync()
    {
        foreach (ShardHost shard in shards) await shard.DisposeAsync();
        await coordinator.DisposeAsync();
    }
}
