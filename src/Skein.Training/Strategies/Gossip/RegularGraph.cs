using Skein.Core.Numerics;

namespace Skein.Training.Strategies.Gossip;

/// <summary>Draws random connected graphs in which all vertices have the same degree, for the random gossip topology.</summary>
internal static class RegularGraph
{
    private const int Attempts = 10_000;

    /// <summary>
    /// Returns each vertex's neighbours. Every vertex starts with <c>degree</c> free edge ends, which are paired at random (Steger and
    /// Wormald 1999). The drawing restarts if it gets stuck or the graph is disconnected.
    /// </summary>
    public static HashSet<int>[] Create(int vertices, int degree, long seed)
    {
        // For a dense graph, the few missing edges are drawn instead.
        bool drawsComplement = degree > (vertices - 1) / 2;
        int drawnDegree = drawsComplement ? vertices - 1 - degree : degree;
        var random = new SplitMix64(seed, degree);
        for (int attempt = 0; attempt < Attempts; attempt++)
        {
            if (TryDraw(vertices, drawnDegree, ref random) is not { } graph) continue;
            if (drawsComplement)
            {
                graph = [.. graph.Select((missing, vertex) => Enumerable.Range(0, vertices)
                    .Where(neighbour => neighbour != vertex && !missing.Contains(neighbour)).ToHashSet())];
            }

            if (IsConnected(graph)) return graph;
        }

        throw new InvalidOperationException(
            $"no connected graph of {vertices} vertices of degree {degree} was found in {Attempts} attempts; " +
            "choose another seed or degree");
    }

    public static bool IsConnected(IReadOnlyList<IReadOnlySet<int>> graph)
    {
        var reached = new HashSet<int> { 0 };
        var unvisited = new Stack<int>([0]);
        while (unvisited.TryPop(out int vertex))
        {
            foreach (int neighbour in graph[vertex].Where(reached.Add)) unvisited.Push(neighbour);
        }

        return reached.Count == graph.Count;
    }

    /// <summary>Draws a regular graph without self-loops or duplicate edges. Returns null if the remaining ends cannot be paired.</summary>
    private static HashSet<int>[]? TryDraw(int vertices, int degree, ref SplitMix64 random)
    {
        HashSet<int>[] graph = [.. Enumerable.Range(0, vertices).Select(static _ => new HashSet<int>())];
        List<int> freeEnds = [.. Enumerable.Range(0, vertices * degree).Select(end => end / degree)];
        while (freeEnds.Count > 0)
        {
            bool isPaired = false;
            for (int attempt = 0; attempt < 8 * freeEnds.Count && !isPaired; attempt++)
            {
                int first = random.Next(freeEnds.Count), second = random.Next(freeEnds.Count);
                (int a, int b) = (freeEnds[first], freeEnds[second]);
                if (a == b || !graph[a].Add(b)) continue;
                graph[b].Add(a);
                freeEnds.RemoveAt(Math.Max(first, second));
                freeEnds.RemoveAt(Math.Min(first, second));
                isPaired = true;
            }

            if (!isPaired) return null;
        }

        return graph;
    }
}
