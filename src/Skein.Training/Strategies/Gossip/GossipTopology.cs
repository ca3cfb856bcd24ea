using System.Globalization;
using System.Numerics;
using Skein.Training.Strategies.Gossip;

namespace Skein.Training;

/// <summary>The communication graph for gossip training. Immutable; must be the same on every peer.</summary>
/// <remarks>
/// Among n peers, a ring gives each 2 neighbours. A grid is a torus with 4, or a ring if n is prime. The exponential graph has about 2
/// log₂n, and the complete graph reaches consensus in one step. A random graph is seeded, and n times its degree must be even. A larger
/// spectral gap means faster consensus.
/// </remarks>
public sealed record GossipTopology
{
    private const string Choices = "ring, grid, exponential, random:DEGREE or complete";

    private GossipTopology(GossipTopologyKind kind, int degree = 0) => (Kind, Degree) = (kind, degree);

    /// <summary>The ring topology: the default, with the fewest links.</summary>
    public static GossipTopology Ring { get; } = new(GossipTopologyKind.Ring);

    /// <summary>The shape of the graph.</summary>
    internal GossipTopologyKind Kind { get; }

    /// <summary>The number of neighbours per peer in a random graph; 0 for the other shapes.</summary>
    public int Degree { get; }

    /// <summary>Parses a topology: <c>ring</c>, <c>grid</c>, <c>exponential</c>, <c>random:DEGREE</c> or <c>complete</c>.</summary>
    /// <exception cref="FormatException">The text is not a known topology.</exception>
    public static GossipTopology Parse(string text)
    {
        ArgumentNullException.ThrowIfNull(text);
        switch (text)
        {
            case "ring": return Ring;
            case "grid": return new GossipTopology(GossipTopologyKind.Grid);
            case "exponential": return new GossipTopology(GossipTopologyKind.Exponential);
            case "complete": return new GossipTopology(GossipTopologyKind.Complete);
        }

        const string Prefix = "random:";
        if (text.StartsWith(Prefix, StringComparison.Ordinal)
            && int.TryParse(text.AsSpan(Prefix.Length), NumberStyles.None, CultureInfo.InvariantCulture, out int degree) && degree >= 1)
        {
            return new GossipTopology(GossipTopologyKind.Random, degree);
        }

        throw new FormatException($"unknown topology '{text}': expected {Choices}, with DEGREE a positive integer");
    }

    /// <summary>Formats this value in the syntax that <see cref="Parse"/> accepts.</summary>
    public override string ToString() => Kind == GossipTopologyKind.Random
        ? string.Create(CultureInfo.InvariantCulture, $"random:{Degree}")
        : Kind.ToString().ToLowerInvariant();

    /// <summary>Checks that this topology is possible for <paramref name="peers"/> peers.</summary>
    /// <exception cref="ArgumentException">The topology is impossible for this number of peers.</exception>
    public void Validate(int peers)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(peers, 1);
        if (Kind != GossipTopologyKind.Random || peers == 1) return;
        if (Degree >= peers)
        {
            throw new ArgumentException(
                $"the topology is {this}, but each of {peers} peers can have at most {peers - 1} neighbours: use a degree from 1 to "
                + $"{peers - 1}");
        }

        if (Degree * (long)peers % 2 != 0)
        {
            throw new ArgumentException(
                $"the topology is {this}, but no graph has {peers} peers with {Degree} neighbours each, because the product "
                + $"{Degree * (long)peers} is odd: use an even degree, or an even number of peers");
        }

        if (Degree == 1 && peers > 2)
        {
            throw new ArgumentException(
                $"the topology is {this}, but {peers} peers with one neighbour each cannot form a connected graph: use a degree of at "
                + "least 2");
        }
    }

    /// <summary>
    /// Returns each peer's list of neighbours. The graph is undirected, connected and has no self-loops. Each list is sorted by rank offset
    /// from the peer (modulo the number of peers), so in the regular topologies no two peers have the same k-th neighbour.
    /// </summary>
    /// <param name="peers">The number of peers, 1 or more.</param>
    /// <param name="seed">The seed of the random graph; the same on every peer.</param>
    /// <exception cref="ArgumentException">The topology is impossible for this number of peers.</exception>
    public IReadOnlyList<IReadOnlyList<int>> Neighbours(int peers, long seed)
    {
        Validate(peers);
        if (peers == 1) return [Array.Empty<int>()];
        HashSet<int>[] graph = Kind == GossipTopologyKind.Random ? RegularGraph.Create(peers, Degree, seed) : CreateFixedGraph(peers);
        return [.. graph.Select((neighbours, peer) => neighbours.OrderBy(neighbour => (neighbour - peer + peers) % peers).ToArray())];
    }

    /// <summary>
    /// Returns the neighbour that <paramref name="peer"/> sends its parameters to at <paramref name="step"/>; the target rotates from step
    /// to step. On the exponential graph it is (peer + 2^(step mod ⌈log₂ peers⌉)) mod peers (Assran et al. 2019, appendix A).
    /// </summary>
    /// <param name="peer">The sending peer.</param>
    /// <param name="step">The zero-based step.</param>
    /// <param name="peers">The number of peers, 2 or more.</param>
    /// <param name="neighbours">This peer's entry in <see cref="Neighbours"/>.</param>
    public int OutNeighbour(int peer, long step, int peers, IReadOnlyList<int> neighbours)
    {
        ArgumentNullException.ThrowIfNull(neighbours);
        if (Kind != GossipTopologyKind.Exponential) return neighbours[(int)(step % neighbours.Count)];
        return (peer + (1 << (int)(step % CeilingLog2(peers)))) % peers;
    }

    private static int CeilingLog2(int peers) => Math.Max(1, 32 - BitOperations.LeadingZeroCount((uint)(peers - 1)));

    private HashSet<int>[] CreateFixedGraph(int peers)
    {
        // The grid's number of rows is the largest divisor of the number of peers that is at most its square root.
        int rows = Enumerable.Range(1, peers).Last(rows => peers % rows == 0 && rows * (long)rows <= peers);
        int columns = peers / rows;
        var graph = new HashSet<int>[peers];
        for (int peer = 0; peer < peers; peer++)
        {
            (int row, int column) = Math.DivRem(peer, columns);
            IEnumerable<int> neighbours = Kind switch
            {
                GossipTopologyKind.Ring => [peer + 1, peer + peers - 1],
                GossipTopologyKind.Grid =>
                [
                    (row * columns) + ((column + 1) % columns), (row * columns) + ((column + columns - 1) % columns),
                    ((row + 1) % rows * columns) + column, ((row + rows - 1) % rows * columns) + column,
                ],
                GossipTopologyKind.Exponential =>
                    Enumerable.Range(0, CeilingLog2(peers)).SelectMany(power => new[] { peer + (1 << power), peer + peers - (1 << power) }),
                _ => Enumerable.Range(0, peers),
            };
            graph[peer] = [.. neighbours.Select(neighbour => neighbour % peers).Where(neighbour => neighbour != peer)];
        }

        return graph;
    }
}
