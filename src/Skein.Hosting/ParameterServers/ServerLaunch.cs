using Skein.Hosting.Launching;
using Skein.ParameterServer;

namespace Skein.Hosting.ParameterServers;

/// <summary>
/// Describes the parameter servers that a launcher starts alongside a job's ranks. Node 0's launcher hosts the coordinator; server i runs
/// on node i modulo the number of nodes. Immutable.
/// </summary>
/// <remarks>
/// Node 0's options apply to all servers. Servers that are started by hand become primaries in the order in which they register, unless
/// <c>--number</c> orders them. Number them to keep a primary and its backup on different hosts.
/// </remarks>
internal sealed record ServerLaunch
{
    /// <summary>The settings shared by all workers and servers, including the numbers of shards and workers.</summary>
    public required JobSettings Settings { get; init; }

    /// <summary>The number of servers that hold each shard: 1, or 2 for a primary and a backup.</summary>
    public int Replicas { get; init; } = 1;

    /// <summary>
    /// The number of consecutive ranks that act as one parameter-server worker, at least 1. The first rank of each group represents it to
    /// the servers.
    /// </summary>
    public int RanksPerWorker { get; init; } = 1;

    /// <summary>The server executable. It reads the coordinator's address from its environment.</summary>
    public required string Program { get; init; }

    /// <summary>
    /// Returns the arguments for the server with a given zero-based number. The launcher appends <c>--number</c> and <c>--listen</c>.
    /// </summary>
    public Func<int, IReadOnlyList<string>> Arguments { get; init; } = static _ => [];

    /// <summary>Called on node 0 with the coordinator's address, before any worker or server starts.</summary>
    public Action<IPEndPoint> Started { get; init; } = static _ => { };

    /// <summary>The number of server processes.</summary>
    internal int Processes => Settings.Servers * Replicas;

    /// <summary>Returns the numbers of the servers that run on a launcher's node.</summary>
    internal IEnumerable<int> ListNumbers(LaunchOptions node) =>
        Enumerable.Range(0, Processes).Where(server => server % node.Nodes == node.NodeRank);
}
