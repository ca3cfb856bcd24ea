using System.Net;
using System.Net.NetworkInformation;
using System.Net.Sockets;
using Orleans.Configuration;

namespace Skein.Federated.Server.Storage;

/// <summary>The endpoint at which the coordinator's other processes reach this one.</summary>
/// <remarks>
/// By default, its port is a free one from 20000 to 31999, which the process prints. A process that the others have declared dead, as after
/// a long pause, exits with 1, and rejoins when it is restarted.
/// </remarks>
/// <param name="Announced">The endpoint in the membership table.</param>
/// <param name="Listening">The endpoint that this process binds. It differs behind NAT.</param>
internal sealed record SiloEndpoint(IPEndPoint Announced, IPEndPoint Listening)
{
    private static readonly TimeSpan ProbeTimeout = TimeSpan.FromSeconds(1);

    /// <summary>Chooses the endpoint. A silo that shares its state with no other stays on loopback.</summary>
    /// <exception cref="FederatedException">The port is in use, or the address does not belong to this host.</exception>
    public static SiloEndpoint Choose(FederatedServerOptions options, bool isShared)
    {
        IPAddress devices = options.Listen.Address;
        IPAddress announced = !isShared ? IPAddress.Loopback : options.SiloAddress ?? (IsWildcard(devices) ? HostAddress() : devices);
        bool isTranslated = options.SiloAddress is not null && Bind(announced, 0) == SocketError.AddressNotAvailable;
        IPAddress bound = !isTranslated ? announced
            : announced.AddressFamily == AddressFamily.InterNetwork ? IPAddress.Any : IPAddress.IPv6Any;
        while (true)
        {
            // A silo cannot let the system choose, and listens only a moment later. Outgoing connections use ports above this range.
            int port = options.SiloPort > 0 ? options.SiloPort : Random.Shared.Next(20_000, 32_000);
            SocketError result = Bind(bound, port);
            if (result == SocketError.Success) return new SiloEndpoint(new IPEndPoint(announced, port), new IPEndPoint(bound, port));
            if (result == SocketError.AddressAlreadyInUse && options.SiloPort == 0) continue;
            throw new FederatedException(
                $"cannot listen for the coordinator's other processes at {new IPEndPoint(bound, port)} ({result}): choose an address of "
                + "this host and a free silo port");
        }
    }

    /// <summary>Tells whether the address stands for all of a host's addresses.</summary>
    public static bool IsWildcard(IPAddress address) => address.Equals(IPAddress.Any) || address.Equals(IPAddress.IPv6Any);

    /// <summary>Makes the silo use this endpoint, without a gateway for Orleans clients.</summary>
    public void Configure(ISiloBuilder silo) => silo.Configure<EndpointOptions>(endpoints =>
    {
        (endpoints.AdvertisedIPAddress, endpoints.SiloPort) = (Announced.Address, Announced.Port);
        (endpoints.SiloListeningEndpoint, endpoints.GatewayPort) = (Listening, 0);
    });

    /// <summary>
    /// Marks this host's killed silos as dead before this one joins, which would otherwise wait for probes of them to time out. A silo
    /// listens before it enters the table, so a local port that refuses connections proves that its process is gone.
    /// </summary>
    public async Task EvictPredecessorsAsync(IMembershipTable table, CancellationToken cancellationToken)
    {
        await table.InitializeMembershipTableAsync(tryInitTableVersion: true, cancellationToken).ConfigureAwait(false);
        foreach ((MembershipEntry silo, _) in (await table.ReadAllAsync(cancellationToken).ConfigureAwait(false)).Members)
        {
            IPEndPoint endpoint = silo.SiloAddress.Endpoint;
            bool isLocal = silo.HostName == Dns.GetHostName()
                && (endpoint.Address.Equals(Listening.Address) || IPAddress.IsLoopback(endpoint.Address));
            if (silo.Status == SiloStatus.Dead || !isLocal || !await RefusesAsync(endpoint).ConfigureAwait(false)) continue;

            // If another silo changes the table in between, the probes take over.
            MembershipTableData row = await table.ReadRowAsync(silo.SiloAddress, cancellationToken).ConfigureAwait(false);
            if (row.Members is not [var (entry, tag)]) continue;
            entry.Status = SiloStatus.Dead;
            await table.UpdateRowAsync(entry, tag, row.Version.Next(), cancellationToken).ConfigureAwait(false);
        }
    }

    // Debian maps the host's name to 127.0.1.1, which no other host can reach.
    private static IPAddress HostAddress()
    {
        IPAddress[] candidates =
        [
            .. NetworkInterface.GetAllNetworkInterfaces().Where(static card => card.OperationalStatus != OperationalStatus.Down)
                .Select(static card => card.GetIPProperties()).OrderByDescending(static card => card.GatewayAddresses.Count > 0)
                .SelectMany(static card => card.UnicastAddresses, static (_, one) => one.Address)
                .Where(static address => !IPAddress.IsLoopback(address) && !address.IsIPv6LinkLocal)
                .OrderBy(static address => address.AddressFamily != AddressFamily.InterNetwork),
        ];
        IPAddress[] named;
        try
        {
            named = Dns.GetHostAddresses(Dns.GetHostName(), AddressFamily.InterNetwork);
        }
        catch (SocketException)
        {
            named = [];
        }

        return candidates.Intersect(named).Concat(candidates).FirstOrDefault(IPAddress.Loopback);
    }

    private static SocketError Bind(IPAddress address, int port)
    {
        try
        {
            using var probe = new TcpListener(address, port);
            probe.Start();
            return SocketError.Success;
        }
        catch (SocketException error)
        {
            return error.SocketErrorCode;
        }
    }

    private static async Task<bool> RefusesAsync(IPEndPoint endpoint)
    {
        using var probe = new Socket(endpoint.AddressFamily, SocketType.Stream, ProtocolType.Tcp);
        using var limit = new CancellationTokenSource(ProbeTimeout);
        try
        {
            await probe.ConnectAsync(endpoint, limit.Token).ConfigureAwait(false);
            return false;
        }
        catch (Exception error) when (error is SocketException or OperationCanceledException)
        {
            return error is SocketException { SocketErrorCode: SocketError.ConnectionRefused };
        }
    }
}
