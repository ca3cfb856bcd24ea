using System.Net;
using System.Net.NetworkInformation;

namespace Skein.Collectives.Connections;

/// <summary>How other nodes reach this one: the values of <c>--advertise</c> and <c>--ports</c>. Immutable.</summary>
internal sealed record NodeAddress
{
    public const string HostVariable = "SKEIN_ADVERTISE", PortsVariable = "SKEIN_PORTS";

    private static readonly TimeSpan ResolveTimeout = TimeSpan.FromSeconds(5);

    /// <exception cref="ArgumentException">No peer could connect to that host.</exception>
    public NodeAddress(string? advertisedHost, PortRange? ports)
    {
        AdvertisedHost = advertisedHost is null ? null : CheckHost(advertisedHost);
        Ports = ports;
    }

    /// <summary>A node whose listeners take any port, and publish the address of their interface.</summary>
    public static NodeAddress Default { get; } = new(null, null);

    /// <summary>The name or address that peers are given; null for that of the listening interface.</summary>
    public string? AdvertisedHost { get; }

    /// <summary>Null lets the system choose the ports.</summary>
    public PortRange? Ports { get; }

    /// <summary>Reads the variables of the values that are not given.</summary>
    /// <exception cref="FormatException">The range is malformed.</exception>
    /// <exception cref="ArgumentException">The host is malformed.</exception>
    public static NodeAddress Read(string? advertisedHost = null, PortRange? ports = null, Func<string, string?>? variable = null)
    {
        variable ??= Environment.GetEnvironmentVariable;
        if (advertisedHost is null && variable(HostVariable) is { Length: > 0 } host) advertisedHost = host;
        if (ports is null && variable(PortsVariable) is { Length: > 0 } range) ports = PortRange.Parse(range);
        return new NodeAddress(advertisedHost, ports);
    }

    /// <summary>Returns the address to listen at, which is <paramref name="usual"/> unless a host is advertised.</summary>
    public IPAddress ChooseInterface(IPAddress usual)
    {
        if (AdvertisedHost is null) return usual;
        if (FindAdvertisedInterface() is { } local) return local;

        // Only the router knows to which interface it forwards.
        bool isIPv4 = Uri.CheckHostName(AdvertisedHost) == UriHostNameType.IPv4;
        return isIPv4 || !Socket.OSSupportsIPv6 ? IPAddress.Any : IPAddress.IPv6Any;
    }

    /// <summary>Returns the host that peers are given for a listener of this node.</summary>
    public string Advertise(IPAddress listening) => AdvertisedHost ?? listening.ToString();

    /// <summary>
    /// Returns the hosts to try, separated by commas, for one that a peer has advertised. Many routers do not forward a connection back
    /// into the network that it came from, so loopback comes first for this node's own. The host remains, because nodes may share it.
    /// </summary>
    public string Route(string host) =>
        host == AdvertisedHost && FindAdvertisedInterface() is null ? $"{IPAddress.Loopback},{host}" : host;

    private static string CheckHost(string text)
    {
        string host = text.Trim('[', ']');
        bool isWildcard = IPAddress.TryParse(host, out IPAddress? address) && address.GetAddressBytes().All(static part => part == 0);
        // IPAddress also parses an IPv6 address in brackets with a port.
        if (isWildcard || host.Contains(']') || Uri.CheckHostName(host) == UriHostNameType.Unknown)
        {
            throw new ArgumentException(
                $"--advertise ({HostVariable}) is '{text}': expected the name or IP address at which the other nodes reach this one, "
                + "without a port");
        }

        return host;
    }

    private IPAddress? FindAdvertisedInterface()
    {
        IPAddress[] advertised = Resolve(AdvertisedHost!);
        return NetworkInterface.GetAllNetworkInterfaces()
            .SelectMany(static card => card.GetIPProperties().UnicastAddresses)
            .Select(static unicast => unicast.Address)
            .OrderBy(static address => address.AddressFamily != AddressFamily.InterNetwork)
            .FirstOrDefault(advertised.Contains);
    }

    private static IPAddress[] Resolve(string host)
    {
        if (IPAddress.TryParse(host, out IPAddress? address)) return [address];
        if (host.Equals("localhost", StringComparison.OrdinalIgnoreCase)) return [IPAddress.Loopback];
        try
        {
            IPAddress[] found = Dns.GetHostAddressesAsync(host).WaitAsync(ResolveTimeout).Block();
            // Debian resolves a machine's name to a loopback address, which is not what the peers get.
            return Array.FindAll(found, static one => !IPAddress.IsLoopback(one));
        }
        catch (Exception error) when (error is SocketException or TimeoutException)
        {
            return [];
        }
    }
}
