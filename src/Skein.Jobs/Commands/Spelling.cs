namespace Skein.Jobs.Commands;

/// <summary>Finds the command, option or key that a misspelt name was meant to be.</summary>
internal static class Spelling
{
    private const int LongestName = 64;

    // One name contains the other, as for "batch": less likely than two typos, but more likely than three.
    private const double Containment = 2.5;

    /// <summary>Returns the likeliest of the known names, or null if none is close.</summary>
    public static string? Suggest(string typed, IEnumerable<string> known)
    {
        double maxDistance = Simplify(typed).Length > 3 ? Containment : 1;
        return known.Where(name => Compare(typed, name) <= maxDistance).MinBy(name => Compare(typed, name));
    }

    /// <summary>Returns about the number of typos between two names. The initials of a name, such as "lr", count as one.</summary>
    public static double Compare(string typed, string known)
    {
        typed = Simplify(typed);
        known = Simplify(known);
        string initials = string.Concat(known.Split('-').Select(static word => word.FirstOrDefault()));
        if (typed.Length > 1 && typed == initials) return 1;
        bool isPart = known.Contains(typed, StringComparison.Ordinal) || typed.Contains(known, StringComparison.Ordinal);
        int edits = CountEdits(typed, known);
        return isPart && Math.Min(typed.Length, known.Length) > 3 ? Math.Min(edits, Containment) : edits;
    }

    private static string Simplify(string name) =>
        name[..Math.Min(name.Length, LongestName)].TrimStart('-').Replace('_', '-').ToLowerInvariant();

    // Levenshtein distance, one row at a time.
    private static int CountEdits(string first, string second)
    {
        int[] row = [.. Enumerable.Range(0, second.Length + 1)];
        foreach (char letter in first)
        {
            int diagonal = row[0]++;
            for (int i = 1; i < row.Length; i++)
            {
                int byReplacing = letter == second[i - 1] ? diagonal : diagonal + 1;
                int byInsertingOrDeleting = Math.Min(row[i], row[i - 1]) + 1;
                diagonal = row[i];
                row[i] = Math.Min(byReplacing, byInsertingOrDeleting);
            }
        }

        return row[^1];
    }
}
