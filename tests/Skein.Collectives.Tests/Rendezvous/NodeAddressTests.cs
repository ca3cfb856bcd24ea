using System.Net;
using System.Net.Sockets;
using Skein.Collectives.Connections;
using Skein.Collectives.Membership;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.TestKit;

namespace Skein.Collectives.Tests.Rendezvous;

public sealed class NodeAddressTests
{
    private static readonly IPEndPoint AnyPort = new(IPAddress.Loopback, 0);
    private static readonly TimeSpan Patience = TimeSpan.FromSeconds(30);

    [Theory]
    [InlineData("SKEIN_PORTS", "29500")]
    [InlineData("SKEIN_PORTS", "29600-29501")]
    [InlineData("SKEIN_PORTS", "0-10")]
    [InlineData("SKEIN_PORTS", "65000-65536")]
    [InlineData("SKEIN_PORTS", "1-2-3")]
    [InlineData("SKEIN_PORTS", "29501:29600")]
    [InlineData("SKEIN_ADVERTISE", "0.0.0.0")]
    [InlineData("SKEIN_ADVERTISE", "::")]
    [InlineData("SKEIN_ADVERTISE", "10.0.0.1:29500")]
    [InlineData("SKEIN_ADVERTISE", "[fd00::1]:29500")]
    [InlineData("SKEIN_ADVERTISE", "a,b")]
    public void A_malformed_variable_is_named_with_its_value(string variable, string value)
    {
        var error = Assert.Throws<RendezvousException>(() => LauncherEnvironment.Read(name => name == variable ? value : null));
        Assert.Contains($"({variable}) is '{value}'", error.Message);
    }

    [Theory]
    [InlineData("RANK=0 WORLD_SIZE=2")]
    [InlineData("OMPI_COMM_WORLD_RANK=0 OMPI_COMM_WORLD_SIZE=2")]
    [InlineData("PMI_RANK=0 PMI_SIZE=2")]
    public void Ranks_of_any_launcher_read_the_variables(string place)
    {
        Dictionary<string, string> variables = $"{place} SKEIN_PORTS=7000-7009 SKEIN_ADVERTISE=[fd00::1]".Split(' ')
            .Select(static assignment => assignment.Split('=')).ToDictionary(static parts => parts[0], static parts => parts[1]);
        ProcessGroupOptions options = LauncherEnvironment.Read(variables.GetValueOrDefault);
        Assert.Equal((new PortRange(7000, 7009), "fd00::1"), (options.Ports, options.AdvertisedHost));
    }

    // These addresses are reserved for documentation, and nothing connects to them.
    [Fact]
    public void Only_a_forwarded_address_opens_all_interfaces_and_is_reached_over_loopback()
    {
        var usual = IPAddress.Parse("192.0.2.9");
        var forwarded = new NodeAddress("203.0.113.5", null);
        Assert.Equal(IPAddress.Any, forwarded.ChooseInterface(usual));
        Assert.Equal("127.0.0.1,203.0.113.5", forwarded.Route("203.0.113.5"));
        Assert.Equal("203.0.113.6", forwarded.Route("203.0.113.6"));

        var local = new NodeAddress("127.0.0.1", null);
        Assert.Equal(IPAddress.Loopback, local.ChooseInterface(usual));
        Assert.Equal("127.0.0.1", local.Route("127.0.0.1"));
        Assert.Equal(IPAddress.Loopback, new NodeAddress("localhost", null).ChooseInterface(usual));
        Assert.Equal(usual, NodeAddress.Default.ChooseInterface(usual));
    }

    [Fact]
    public async Task Listeners_take_the_free_ports_of_a_range_until_there_is_none()
    {
        int[] ports = LoopbackPorts.Free(3);
        var range = new PortRange(ports[0], ports[2]);
        var secret = JobSecret.Generate();
        using var stranger = new TcpListener(IPAddress.Loopback, ports[1]);
        stranger.Start();

        await using var first = AuthenticatedListener.StartWithin(range, AnyPort, secret, null);
        await using var second = AuthenticatedListener.StartWithin(range, AnyPort, secret, null);

        Assert.Equal([ports[0], ports[2]], new[] { first.Endpoint.Port, second.Endpoint.Port }.Order());
        var error = Assert.Throws<RendezvousException>(() => AuthenticatedListener.StartWithin(range, AnyPort, secret, null));
        Assert.Contains($"--ports (SKEIN_PORTS) is {range}", error.Message);
    }

    [Fact]
    public async Task A_rank_publishes_the_advertised_host_with_a_port_of_the_range()
    {
        int port = LoopbackPorts.Free();
        var secret = JobSecret.Generate();
        await using var store = TcpStoreServer.Start(AnyPort, secret);
        await using RankMembership member = await RankMembership.JoinAsync(new()
        {
            WorldSize = 2,
            Secret = secret,
            MasterPort = store.Endpoint.Port,
            StoreHostedByLauncher = true,
            Ports = new(port, port),
            AdvertisedHost = "localhost",
        });

        (_, RankAddress address) = (await Generation.FindAsync(store.Store, member.JobName, 0, Patience, CancellationToken.None))!.Value;

        Assert.Equal(("localhost", port), (address.Host, address.Port));
    }

    [Fact]
    public void Ranks_fill_a_range_exactly_and_communicate_through_an_advertised_name()
    {
        int[] ports = LoopbackPorts.Free(4);
        Ranks.Run(
            4, TransportKind.Tcp,
            group =>
            {
                foreach (int port in ports)
                {
                    using var probe = new TcpClient(AddressFamily.InterNetwork);
                    probe.Connect(IPAddress.Loopback, port);
                }

                Span<int> sum = [group.Rank];
                group.AllReduce(sum);
                Assert.Equal(6, sum[0]);
            },
            options => options with { Ports = new(ports[0], ports[^1]), AdvertisedHost = "localhost" });
    }

    [Fact]
    public void Every_rank_refuses_a_range_that_is_too_small_for_its_host()
    {
        Exception?[] errors = Ranks.Outcomes(3, TransportKind.Tcp, static _ => { }, static one => one with { Ports = new(7000, 7001) });
        Assert.All(errors, static error => Assert.Contains("is 7000-7001, but a node needs 3 ports", error!.Message));
    }

    [Fact]
    public async Task An_unreachable_peer_gets_an_error_that_names_both_options()
    {
        var error = await Assert.ThrowsAsync<RendezvousException>(() => AuthenticatedConnection.ConnectStreamAsync(
            "127.0.0.1", LoopbackPorts.Free(), JobSecret.Generate(), ConnectionPurpose.Link, default, TimeSpan.FromMilliseconds(100)));
        Assert.Matches("--ports .* --advertise ", error.Message);
    }
}
