namespace Skein.Training;

/// <summary>Matches the ranks' loss terms by name: a rank may add them in another order, or omit those without labels.</summary>
internal static class TermNames
{
    /// <summary>Returns the names that any rank has, sorted. Some rank must have one. Collective.</summary>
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
