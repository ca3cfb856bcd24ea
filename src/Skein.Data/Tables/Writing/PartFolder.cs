using System.Text.RegularExpressions;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Data.Tables.Writing;

/// <summary>
/// Writes a table as a folder with one file from each rank. The folder appears only when all parts are complete, and replaces an earlier
/// one whole, so no stale part remains. Hosts that share no disk each get a folder with their own parts.
/// </summary>
internal static partial class PartFolder
{
    /// <exception cref="ArgumentException">The name has no known format, or is that of a folder with other content.</exception>
    public static void Check(string folder) => Check(folder, Directory.Exists(folder)
        ? new DirectoryInfo(folder).EnumerateFileSystemInfos().Select(static entry => entry is FileInfo ? entry.Name : $"{entry.Name}/")
        : []);

    /// <inheritdoc cref="Check(string)"/>
    public static void Check(string folder, IEnumerable<string> entries)
    {
        TableWriter.CheckFormat(folder);
        if (entries.FirstOrDefault(static entry => !PartName().IsMatch(entry)) is not { } other) return;
        throw new ArgumentException($"the output {folder} would be replaced, but it contains {other}: choose another name");
    }

    public static string NameOf(string folder, int rank) =>
        $"part-{rank:D5}{FileFormats.ExtensionOf(folder)}{(TableWriter.IsCompressed(folder) ? ".gz" : "")}";

    /// <summary>Returns the number of rows of all ranks. Collective.</summary>
    /// <param name="name">The folder, whose extension is that of the parts.</param>
    /// <param name="group">The ranks.</param>
    /// <param name="write">Writes this rank's file, and returns its number of rows. It makes no collective call.</param>
    /// <param name="notify">Takes a note if the parts are on several disks.</param>
    public static long Write(string name, ReadingGroup group, Func<string, long> write, Action<Notice> notify)
    {
        string folder = LocalPath.Resolve(name), parent = Path.GetDirectoryName(folder)!;
        string staging = Path.Combine(parent, $".{Path.GetFileName(folder)}.{group.AllGather(Guid.NewGuid())[0]:N}");
        long? rows = null;
        try
        {
            Directory.CreateDirectory(staging);
            rows = group.Run(() => write(PartOf(group.Rank))).Sum();
            bool[] isFirstOnDisk = group.AllGather(!Enumerable.Range(0, group.Rank).Select(PartOf).Any(File.Exists));
            if (isFirstOnDisk[group.Rank]) Publish(staging, folder);
            if (group.AllGather(isFirstOnDisk[group.Rank]).Count(static first => first) is > 1 and var disks)
            {
                notify(new(NoticeCode.Storage, $"the parts of {folder} are on {disks} separate disks: collect them from every host"));
            }

            return rows.Value;
        }
        catch
        {
            // Once all parts are complete, another rank may be moving them.
            if (rows is null) Discard(staging);
            throw;
        }

        string PartOf(int rank) => Path.Combine(staging, NameOf(name, rank));
    }

    private static void Publish(string staging, string folder)
    {
        string earlier = $"{staging}.earlier";
        if (Path.Exists(folder)) SystemFiles.Current.MoveDirectory(folder, earlier);
        SystemFiles.Current.MoveDirectory(staging, folder);
        SystemFiles.Current.FlushDirectory(Path.GetDirectoryName(folder)!);
        Discard(earlier);
    }

    private static void Discard(string path)
    {
        try
        {
            if (File.Exists(path)) File.Delete(path);
            else SystemFiles.Current.DiscardDirectory(path);
        }
        catch (IOException)
        {
            // It does not exist, or another rank is removing it too.
        }
    }

    [GeneratedRegex(@"^part-\d{5}\.[a-z]+(\.gz)?$")]
    private static partial Regex PartName();
}
