using Skein.Collectives;
using Skein.Collectives.Rendezvous;

namespace Skein.Hosting;

/// <summary>Settles a node's <c>--ports</c> and <c>--advertise</c>, so that a mistake is refused before any process starts.</summary>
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
