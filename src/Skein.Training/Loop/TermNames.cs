namespace Skein.Training.Loop;

/// <summary>
/// Matches the terms of a multi-term loss across ranks by name. A rank may add its terms in a different order, or omit terms for which it
/// has no labels.
/// </summary>
internal static class TermNames
{
    /// <summary>Returns the sorted union of all ranks' term names. At least one rank must have a name. Collective.</summary>
    public static string[] AllGather(Strategy strategy, IEnumerable<string> local)
    {
        string text = string.Join('\0', local);
        int longest = (int)strategy.Gather([text.Length]).Max(static rank => rank[0]);
        // Strategies without a process group can gather only numbers.
        double[] characters = [.. text.PadRight(longest, '\0').Select(static character => (double)character)];
        double[][] all = strategy.Gather(characters);
        IEnumerable<string> texts = all.Select(static rank => string.Concat(rank.Select(static character => (char)character)));
        IEnumerable<string> names = texts.SelectMany(static joined => joined.Split('\0', StringSplitOptions.RemoveEmptyEntries));
        return [.. names.Distinct().Order(StringComparer.Ordinal)];
    }
}
