using System.Net;
using System.Text;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core.Wire;
using Skein.Hosting.Clusters;
using Skein.Hosting.Launching;
using Skein.Hosting.ParameterServers;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.TestKit;

namespace Skein.Hosting.Tests;

public sealed class NodePortsTests
{
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(30);

    private static readonly LaunchOptions TwoNodes = new()
    {
        Program = "true",
        ProcessesPerNode = 2,
        Nodes = 2,
        RendezvousHost = "127.0.0.1",
        RendezvousPort = 7000,
        Secret = JobSecret.Generate(),
    };

    [Theory]
    [InlineData(0, 7001, 0, false, 2)]
    [InlineData(0, 7000, 0, false, 3)]
    [InlineData(1, 7000, 0, false, 2)]
    [InlineData(0, 7001, 3, false, 7)]
    [InlineData(1, 7001, 3, false, 4)]
    [InlineData(1, 7001, 0, true, 4)]
    public void A_node_needs_a_port_for_each_listener(int node, int first, int servers, bool isPreemptible, int needed)
    {
        LaunchOptions options = TwoNodes with
        {
            NodeRank = node,
            Preemptible = isPreemptible,
            Servers = servers == 0 ? null : new() { Settings = new() { Servers = servers, Workers = 4 }, Program = "true" },
        };

        NodePorts.Resolve(options with { Ports = new(first, first + needed - 1) });

        var error = Assert.Throws<ArgumentException>(() => NodePorts.Resolve(options with { Ports = new(first, first + needed - 2) }));
        Assert.Contains($"needs {needed} ports", error.Message);
    }

    [Fact]
    public async Task A_store_that_can_move_is_announced_at_the_advertised_host_within_the_range()
    {
        int[] ports = LoopbackPorts.Free(2);
        await using var lobby = new InProcessStore();
        await lobby.SetAsync("launcher/arrived/1", Array.Empty<byte>());
        LaunchOptions options = TwoNodes with { Preemptible = true, Ports = new(ports[0], ports[1]), AdvertisedHost = "localhost" };

        await using MovableStore? store = await MovableStore.FindAsync(lobby, options, options.Secret!, CancellationToken.None);

        (string host, int port) = HostPort.Read(Encoding.UTF8.GetString(await lobby.GetAsync("launcher/store", Patience)))!.Value;
        Assert.Equal("localhost", host);
        Assert.Equal(ports, new[] { port, store!.WorkerEndpoint.Port }.Order());
        await using TcpStore launcher = await store.ConnectAsync(Patience, CancellationToken.None);
        await using TcpStore worker = await TcpStore.ConnectAsync("127.0.0.1", store.WorkerEndpoint.Port, options.Secret!, Patience);
        Assert.Equal(2, await launcher.AddAsync("count", 2));
        Assert.Equal(5, await worker.AddAsync("count", 3));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_parameter_server_registers_the_advertised_host_and_ports_of_the_range()
    {
        int[] ports = LoopbackPorts.Free(3);
        var range = new PortRange(ports[0], ports[2]);
        var secret = JobSecret.Generate();
        var job = new CoordinatorOptions { Servers = 1, Workers = 1, Settings = new JobSettings { Servers = 1, Workers = 1 }.ToJson() };
        await using var coordinator = await CoordinatorHost.StartWithinAsync(
            range, job, secret, new IPEndPoint(IPAddress.Loopback, 0), CancellationToken.None);
        int port = coordinator.Endpoint.Port;
        await using var shard = await ShardHost.StartAsync(
            new() { CoordinatorHost = "127.0.0.1", CoordinatorPort = port, Secret = secret, Ports = range, AdvertisedHost = "localhost" });
        await using var worker = await CoordinatorClient.JoinAsync("127.0.0.1", port, secret, new WorkerRegistration(0), Patience);

        ServerView server = (await worker.WaitForAsync(static view => view.Ready, "the server", Patience)).Shards[0].Primary;

        Assert.Equal("localhost", server.Host);
        Assert.Equal(ports, new[] { port, server.DataPort, server.ControlPort }.Order());
    }

    [Fact]
    public void Ranks_and_servers_get_both_values_in_their_environment()
    {
        LaunchOptions options = TwoNodes with { Ports = new(7001, 7009), AdvertisedHost = "gateway" };
        Dictionary<string, string> variables = WorkerEnvironment.CreateForCompanion(options, options.Secret!, "job");
        Assert.Equal(("7001-7009", "gateway"), (variables["SKEIN_PORTS"], variables["SKEIN_ADVERTISE"]));
    }

    [Fact]
    public void A_submitted_node_gets_the_range_and_its_host_s_address()
    {
        var job = new ClusterJob { Program = "mine", Nodes = 2, Ports = new(7000, 7009) };
        NodePlace place = new SshHost("two") { Address = "gateway" }.Place(1, "one:7003");
        Assert.EndsWith("--ports 7000-7009 --advertise gateway -- mine", string.Join(' ', NodeCommand.Build(job, place, isRestart: false)));
    }
}
