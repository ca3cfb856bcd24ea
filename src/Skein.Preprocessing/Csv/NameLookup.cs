using Skein.Core.Notices;

namespace Skein.Preprocessing.Csv;

/// <summary>Finds columns by name: exactly, or else ignoring letter case, spaces, hyphens and underscores if that leaves one.</summary>
internal sealed class NameLookup
{
    private readonly Dictionary<string, int> exact = [], loose = [];

    /// <summary>Indexes <paramref name="names"/>.</summary>
    public NameLookup(IEnumerable<string> names)
    {
        foreach ((int index, string name) in names.Index())
        {
            exact[name] = index;
            if (!loose.TryAdd(Simplify(name), index)) loose[Simplify(name)] = -1;
        }
    }

    /// <summary>Returns the name's position, or -1.</summary>
    public int IndexOf(string name) => exact.TryGetValue(name, out int index) ? index : loose.GetValueOrDefault(Simplify(name), -1);

    /// <summary>Lists the first names for a message.</summary>
    public static string List(IReadOnlyList<string> names) =>
        string.Join(", ", names.Take(40).Select(static name => CellText.Quote(name))) + (names.Count > 40 ? ", ..." : "");

    /// <summary>Throws <see cref="InvalidDataException"/> if a name occurs twice.</summary>
    public static void CheckUnique(IEnumerable<string> names, string file)
    {
        if (names.CountBy(static name => name).FirstOrDefault(static name => name.Value > 1).Key is not { } twice) return;
        throw new InvalidDataException($"{file} has two columns named {CellText.Quote(twice)}; rename or remove one");
    }

    /// <summary>Numbers repeated names as pandas does (a, a.1, a.2), and adds a notice if there are any.</summary>
    internal static string[] MakeUnique(IReadOnlyList<string> names, string file, List<Notice> notices)
    {
        HashSet<string> taken = [.. names];
        Dictionary<string, int> repeats = [];
        string[] unique = [.. names];
        for (int at = 0; at < unique.Length; at++)
        {
            if (repeats.TryAdd(names[at], 0)) continue;
            while (!taken.Add(unique[at] = $"{names[at]}.{++repeats[names[at]]}")) continue;
        }

        string[] renamed = [.. unique.Where((name, at) => name != names[at])];
        if (renamed.Length > 0)
        {
            notices.Add(NoticeCode.RenamedColumn, $"{file} has columns of the same name, so the later ones are called {List(renamed)}");
        }

        return unique;
    }

    /// <summary>Returns the form of a name that all of its spellings share.</summary>
    public static string Simplify(string name) =>
        string.Concat(name.Where(static c => !char.IsWhiteSpace(c) && c is not ('_' or '-')).Select(CellText.Narrow)).ToUpperInvariant();
}
