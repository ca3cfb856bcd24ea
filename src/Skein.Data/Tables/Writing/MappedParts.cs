using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Data.Tables.Writing;

/// <summary>The file names in a folder that a map writes, by which readers tell whether it is finished.</summary>
/// <remarks>
/// Inserted rows get new files, whose names may have a further number so that they still sort in the order of the rows. A name holds at
/// most 30 numbers.
/// </remarks>
internal static partial class MappedParts
{
    /// <summary>
    /// The marker that exists until all parts do. It is named like a part but is not Parquet, so that other programs fail on it too.
    /// </summary>
    public const string Unfinished = "part-0-UNFINISHED.parquet";

    private const int NumbersInLevel = 100_000;

    // Keeps the name of a temporary file below 255 bytes.
    private const int MaxLevels = 30;

    public static string NameOf(int part, int count) => NameOf([part], count);

    /// <summary>Returns a part's name without the count, such as <c>part-00007</c>, which is unique in its folder.</summary>
    public static string StemOf(string name) => name[..name.IndexOf("-of-", StringComparison.Ordinal)];

    /// <summary>
    /// Returns names that sort between two parts, so that no finished part is ever renamed. Where the numbers leave no room, a name
    /// gets another level: <c>part-00007-50000-of-N</c> sorts just before <c>part-00007-of-N</c>.
    /// </summary>
    /// <param name="before">The preceding part, or null.</param>
    /// <param name="after">The following part, or null.</param>
    /// <param name="count">The number of names.</param>
    /// <param name="total">The number of parts in the folder.</param>
    /// <exception cref="InvalidDataException">There are no such names.</exception>
    public static string[] NameBetween(string? before, string? after, int count, int total)
    {
        int[] low = ParseLevels(before);
        int[] high = ParseLevels(after);
        int[] parent = high;
        int first = FindFree(high) ?? (high is [] ? 0 : NumbersInLevel / 2);
        if (high is [.. var outer, var last] && last - count >= (FindFree(outer) ?? 0))
        {
            parent = outer;
            first = last - count;
        }

        if (count > 0 && (parent.Length >= MaxLevels || first + count > NumbersInLevel))
        {
            throw new InvalidDataException($"no names are left for new parts beside {after ?? before}: choose another output folder");
        }

        return [.. Enumerable.Range(first, count).Select(number => NameOf([.. parent, number], total))];

        int? FindFree(int[] levels) => low.Length > levels.Length && low.AsSpan().StartsWith(levels) ? low[levels.Length] + 1 : null;
    }

    /// <summary>Returns whether a file is a part, the marker, or the temporary file of either.</summary>
    public static bool Includes(string name) => Name().IsMatch(name);

    /// <summary>Refuses a folder or pattern with parts of an unfinished map, even if it does not match the marker.</summary>
    /// <exception cref="InvalidDataException">It has such parts.</exception>
    public static void RefuseUnfinished(FileListing listing)
    {
        IEnumerable<string> parts = listing.Names.Where(static name => Includes(Path.GetFileName(name)));
        foreach (IGrouping<string, string> folder in parts.GroupBy(FileListing.FolderOf))
        {
            string place = listing.PlaceOf(folder.Key);
            // The map may have finished since the listing.
            bool wasListed = folder.Any(static name => Path.GetFileName(name) == Unfinished);
            if (!wasListed && !Exists($"{place}/{Unfinished}")) continue;
            throw new InvalidDataException($"{place} is the unfinished output of MapAsync: wait for its program, or run it again");
        }
    }

    private static string NameOf(int[] levels, int count) =>
        $"part-{string.Join('-', levels.Select(static number => $"{number:D5}"))}-of-{count:D5}.parquet";

    private static int[] ParseLevels(string? name) =>
        name is null ? [] : Array.ConvertAll(StemOf(name).Split('-')[1..], static level => int.Parse(level, CultureInfo.InvariantCulture));

    private static bool Exists(string file) => ObjectStore.Of(file) is { } store ? store.Find(file) is not null : File.Exists(file);

    [GeneratedRegex(@"^part-(([0-9]{5,}-)+of-[0-9]{5,}|0-UNFINISHED)\.parquet(\.[0-9]+\.tmp)?$")]
    private static partial Regex Name();
}
