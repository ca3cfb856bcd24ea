using System.Text.RegularExpressions;

namespace Skein.Data;

/// <summary>The file names in a folder that a map writes, by which readers tell whether it is finished.</summary>
internal static partial class MappedParts
{
    /// <summary>
    /// The marker that exists until all parts do. It is named like a part but is not Parquet, so that other programs fail on it too.
    /// </summary>
    public const string Unfinished = "part-0-UNFINISHED.parquet";

    public static string NameOf(int part, int count) => $"part-{part:D5}-of-{count:D5}.parquet";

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

    private static bool Exists(string file) => ObjectStore.Of(file) is { } store ? store.Find(file) is not null : File.Exists(file);

    [GeneratedRegex(@"^part-([0-9]{5,}-of-[0-9]{5,}|0-UNFINISHED)\.parquet(\.[0-9]+\.tmp)?$")]
    private static partial Regex Name();
}
