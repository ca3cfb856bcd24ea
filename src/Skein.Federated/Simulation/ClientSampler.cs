using Skein.Core.Numerics;

namespace Skein.Federated.Simulation;

/// <summary>Samples a federated round's clients uniformly without replacement, and decides which of them drop out.</summary>
internal static class ClientSampler
{
    /// <summary>Returns the clients in ascending order, and for each whether it drops out.</summary>
    /// <param name="seed">The seed. The result depends only on the arguments.</param>
    /// <param name="round">The round number.</param>
    /// <param name="clients">The total number of clients.</param>
    /// <param name="count">
    /// The number of clients to sample. Memory grows only with this number (Floyd's algorithm, in Bentley 1987).
    /// </param>
    /// <param name="dropout">The probability that a client drops out, from 0 to 1.</param>
    public static IReadOnlyList<(int Client, bool DropsOut)> Draw(long seed, int round, int clients, int count, double dropout)
    {
        // Negative streams, because the streams from 0 up shuffle the clients' samples.
        var random = new SplitMix64(seed, -1L - round);
        var drawn = new SortedSet<int>();
        for (int last = clients - count; last < clients; last++)
        {
            if (!drawn.Add(random.Next(last + 1))) drawn.Add(last);
        }

        return DropOut(ref random, drawn, dropout);
    }

    /// <summary>Decides which clients drop out, for clients that the caller has sampled.</summary>
    public static IReadOnlyList<(int Client, bool DropsOut)> DropOut(long seed, int round, IReadOnlyCollection<int> drawn, double dropout)
    {
        var random = new SplitMix64(seed, -1L - round);
        return DropOut(ref random, drawn, dropout);
    }

    /// <summary>Decides which clients drop out, and continues the random stream with which the caller has sampled them.</summary>
    public static List<(int Client, bool DropsOut)> DropOut(ref SplitMix64 random, IReadOnlyCollection<int> drawn, double dropout)
    {
        var selected = new List<(int, bool)>(drawn.Count);
        foreach (int client in drawn) selected.Add((client, random.NextDouble() < dropout));
        return selected;
    }
}
