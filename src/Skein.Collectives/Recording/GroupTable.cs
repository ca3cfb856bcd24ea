namespace Skein.Collectives.Recording;

/// <summary>
/// Parses the process groups that one recorder or trace file names. A few bytes can describe a million ranks, so all groups of a file share
/// one budget; a group that is damaged or beyond the budget has no known members. Not thread-safe.
/// </summary>
internal sealed class GroupTable
{
    /// <summary>The limit for the ranks of a job, and for the number of a process.</summary>
    public const int MaxProcesses = 1 << 20;

    private static readonly RecordedGroup Unknown = new("", 0, []);

    private readonly Dictionary<int, RecordedGroup> groups = [];

    // Counts members, and characters of names.
    private long budget = 4 * MaxProcesses;

    /// <summary>Returns the group whose text, from <see cref="RecordedGroup.ToText"/>, has the given number in the file.</summary>
    public RecordedGroup Find(int number, Func<int, string> textOf)
    {
        if (groups.TryGetValue(number, out RecordedGroup? known)) return known;
        return budget <= 0 ? Unknown : groups[number] = Parse(textOf(number));
    }

    /// <summary>Forgets the numbers, since each process of a trace has its own. The budget is not renewed.</summary>
    public void Clear() => groups.Clear();

    private RecordedGroup Parse(string text)
    {
        budget -= text.Length + 1;
        return text.Split('\t', 4) is [var name, var number, var ranges]
            && long.TryParse(number, NumberStyles.None, CultureInfo.InvariantCulture, out long generation)
            ? new RecordedGroup(name, generation, ParseRanges(ranges))
            : new RecordedGroup(text, 0, []);
    }

    private List<int> ParseRanges(ReadOnlySpan<char> text)
    {
        var members = new List<int>();
        foreach (Range place in text.Split(','))
        {
            ReadOnlySpan<char> range = text[place];
            int dash = range.IndexOf('-'), first = Number(dash < 0 ? range : range[..dash]), last = Number(range[(dash + 1)..]);
            if (first < 0 || last < first || last >= MaxProcesses || (budget -= last - first + 1) < 0) return [];
            members.AddRange(Enumerable.Range(first, last - first + 1));
        }

        return members;

        static int Number(ReadOnlySpan<char> digits) =>
            int.TryParse(digits, NumberStyles.None, CultureInfo.InvariantCulture, out int number) ? number : -1;
    }
}
