using Skein.Collectives.Connections;

namespace Skein.Hosting.Launching;

/// <summary>Settles a node's <c>--ports</c> and <c>--advertise</c>, so that a mistake is refused before any process starts.</summary>
/// <remarks>
/// <para>
/// A node needs one port for each rank, two for each parameter server, and up to four more. Ports in use are skipped, so jobs can share a
/// wide range. Linux gives the ports from 32768 to outgoing connections. With <c>skein submit</c> over SSH or Slurm, the rendezvous takes a
/// port of the range too.
/// </para>
/// <para>
/// There is no relay, so every node must accept connections. Only several nodes behind one address need hairpin NAT, and they also need
/// separate ranges. Advertising an interface's IP address restricts the job to that network. Open MPI's ports are set by
/// <c>btl_tcp_port_min_v4</c> and <c>btl_tcp_port_range_v4</c>.
/// </para>
/// </remarks>
internal static class NodePorts
{
    /// <summary>Returns the options with the defaults of the environment.</summary>
    /// <exception cref="ArgumentException">The advertised host is malformed, or the node has more listeners than ports.</exception>
    /// <exception cref="FormatException"><c>SKEIN_PORTS</c> is malformed.</exception>
    public static LaunchOptions Resolve(LaunchOptions options)
    {
        var node = NodeAddress.Read(options.AdvertisedHost, options.Ports);
        if (node.Ports is { } ports) CheckCount(options, ports);
        return options with { AdvertisedHost = node.AdvertisedHost, Ports = node.Ports };
    }

    private static void CheckCount(LaunchOptions options, PortRange ports)
    {
        bool isFirst = options.NodeRank == 0;
        int servers = options.Servers?.ListNumbers(options).Count() ?? 0;
        bool movesStore = options.Nodes > 1 && MovableStore.MayMove(options) && NodeStore.Redis is null;
        (int Ports, string Listener)[] needs =
        [
            (options.ProcessesPerNode, "the ranks"),
            (2 * servers, "the parameter servers"),
            (isFirst && options.Servers is not null ? 1 : 0, "the coordinator"),
            (movesStore ? 2 : 0, "the store of --preemptible"),
            (isFirst && ports.Contains(options.RendezvousPort) ? 1 : 0, "the rendezvous"),
        ];
        IEnumerable<string> terms = needs.Where(static need => need.Ports > 0).Select(static need => $"{need.Ports} for {need.Listener}");
        string? shortage = ports.FindShortage(needs.Sum(static need => need.Ports), string.Join(", ", terms));
        if (shortage is not null) throw new ArgumentException(shortage);
    }
}
