using Skein.Training;

namespace Skein.Federated;

/// <summary>Draws the clients of a round, each set of them equally likely, and which of them drop out.</summary>
internal static class ClientSampler
{
    /// <summary>Returns the clients in ascending order, and for each whether it drops out.</summary>
    /// <param name="seed">With the round it decides everything.</param>
    /// <param name="round">The round.</param>
    /// <param name="clients">How many there are.</param>
    /// <param name="count">How many are drawn; memory grows with these only (Floyd's algorithm, in Bentley 1987).</param>
    /// <param name="dropout">The probability that a client drops out, from 0 to 1.</param>
    public static IReadOnlyList<(int Client, bool DropsOut)> Draw(long seed, int round, int clients, int count, double dropout)
    {
        // Streams from 0 up are those of clients' own order of samples.
        var random = new SplitMix64(seed, -1L - round);
        var drawn = new SortedSet<int>();
        for (int last = clients - count; last < clients; last++)
        {
            if (!drawn.Add(random.Next(last + 1))) drawn.Add(last);
        }

        return DropOut(ref random, drawn, dropout);
    }

    /// <summary>Returns of clients that were drawn elsewhere which drop out.</summary>
    public static IReadOnlyList<(int Client, bool DropsOut)> DropOut(long seed, int round, IReadOnlyCollection<int> drawn, double dropout)
    {
        var random = new SplitMix64(seed, -1L - round);
        return DropOut(ref random, drawn, dropout);
    }

    public static List<(int Client, bool DropsOut)> DropOut(ref SplitMix64 random, IReadOnlyCollection<int> drawn, double dropout)
    {
        var selected = new List<(int, bool)>(drawn.Count);
        foreach (int client in drawn) selected.Add((client, random.NextDouble() < dropout));
        return selected;
    }
}
