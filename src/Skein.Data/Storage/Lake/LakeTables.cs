using System.Collections.Concurrent;
using System.Text.RegularExpressions;

namespace Skein.Data;

/// <summary>
/// Finds the Delta Lake, Iceberg or Hudi table that a path reaches into. Their folders keep the files of removed rows, so only a table's
/// log can say which files to read.
/// </summary>
internal static partial class LakeTables
{
    private const string Delta = "Delta Lake";

    private static readonly Mark[] Formats =
        [new(Delta, DeltaLog.Folder), new("Iceberg", "metadata", static name => IcebergVersion().IsMatch(name)), new("Hudi", ".hoodie")];

    private static readonly AsyncLocal<ConcurrentDictionary<string, DeltaSnapshot>?> Pinned = new();

    /// <summary>Starts a job in the calling async method. Until that returns, a table stays as <see cref="Pin"/> found it.</summary>
    public static void BeginJob() => Pinned.Value = [];

    /// <summary>Chooses the version of a Delta Lake table for the rest of the job, while writers may keep committing. Collective.</summary>
    /// <param name="path">Any data.</param>
    /// <param name="group">The ranks, which take the version that one of them has pinned, or else the newest that one sees.</param>
    /// <param name="resumed">Returns the version with which the run began, or null.</param>
    /// <returns>Null for other data, and if the hosts' own tables have different versions.</returns>
    /// <exception cref="InvalidDataException">A rank cannot read that version.</exception>
    public static long? Pin(string path, ReadingGroup group, Func<long?>? resumed = null)
    {
        string? table = null;
        bool isOtherFormat = FileFormats.Likelihood(path) > 1 && !MayBePart(path);
        Offer[] all = group.Run(() => isOtherFormat || (table = DeltaAround(new(path), [])) is null
            ? new Offer(null, null)
            : new Offer(Pinned.Value?.GetValueOrDefault(table)?.Version ?? resumed?.Invoke(), new DeltaLog(table).Latest));
        if (all.All(static offer => offer.Latest is null)) return null;
        Offer[] peers = [.. all.Skip(group.Rank - group.Peers.Rank).Take(group.Peers.Count)];
        long? kept = peers.Max(static offer => offer.Kept), version = kept ?? peers.Max(static offer => offer.Latest);
        return group.Run(Open).Distinct().ToArray() is [var common] ? common : null;

        long? Open()
        {
            if (version is not { } wanted || Pinned.Value?.GetValueOrDefault(table ?? "")?.Version == wanted) return version;
            DeltaLog? log = table is null ? null : new(table);
            if (log is null || log.Latest < wanted)
            {
                throw new InvalidDataException(
                    $"{(kept is null ? "the hosts' data differ: another rank has" : "the run began with")} version {wanted} of the "
                    + $"{Delta} table {path}, but rank {group.Rank} has {(log is null ? "no log" : $"only version {log.Latest}")}: "
                    + "give every host that table");
            }

            var snapshot = new DeltaSnapshot(table!, log, wanted);
            Pinned.Value?[table!] = snapshot;
            if (log.Latest > wanted && group.Rank == 0)
            {
                NoticeLog.Raise(NoticeCode.UnusedRows,
                    $"this run stays with version {wanted} of {path}, which is now at version {log.Latest}; a new run would read that");
            }

            return wanted;
        }
    }

    /// <summary>Returns the live files that a path names in a Delta Lake table; null if it names ordinary files.</summary>
    /// <exception cref="InvalidDataException">It reaches into a table whose live rows cannot be read this way.</exception>
    public static DataFile[]? Find(FileListing listing, List<Notice> notices)
    {
        if (listing.IsSingle && !MayBePart(listing.Root)) return null;
        if (DeltaAround(listing, notices) is { } table)
        {
            if (Pinned.Value?.GetValueOrDefault(table) is not { } snapshot)
            {
                var log = new DeltaLog(table);
                snapshot = new(table, log, log.Latest);
            }

            DataFile[] live = snapshot.Select(listing);
            string version = $"version {snapshot.Version} of the {Delta} table {table}";
            if (live.Length == 0 && listing.Names.Length > 0 && !listing.Names.Any(MayBePart)) return null;
            if (live.Length == 0) throw new InvalidDataException($"{listing.Path} has no rows in {version}");
            notices.Add(NoticeCode.TableLayout, $"reading {Plural.Count(live.Length, "file")} of {version}");
            notices.AddRange(snapshot.Notices);
            return live;
        }

        HashSet<string> seen = [];
        foreach (string folder in listing.Names.Where(MayBePart).Select(FileListing.FolderOf).Distinct())
        {
            if (Around(listing, Ancestors(listing.PlaceOf(folder)).TakeWhile(seen.Add), Formats, []) is not var (format, root)) continue;
            throw new InvalidDataException(
                $"{listing.Path} has files of the {format} table {root}, which may hold removed rows: "
                + (format == Delta ? "name that table, or a folder inside it" : "export its current rows as plain Parquet or Delta Lake"));
        }

        return null;
    }

    private static bool MayBePart(string name) => FileFormats.ExtensionOf(name) is ".parquet" or ".orc" or ".avro" or "";

    private static string? DeltaAround(FileListing listing, List<Notice> notices) =>
        Around(listing, Ancestors(listing.Place), Formats[..1], notices)?.Root;

    private static (string Format, string Root)? Around(
        FileListing listing, IEnumerable<string> places, Mark[] formats, List<Notice> notices)
    {
        foreach (string place in places)
        {
            try
            {
                foreach (Mark mark in formats)
                {
                    if (listing.HasFile($"{place}/{mark.Folder}/", mark.Fits)) return (mark.Format, place);
                }
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException && !listing.Covers($"{place}/"))
            {
                // Permissions often end at the folder that the user has named.
                notices.Add(NoticeCode.TableLayout, $"cannot list {place}, so {listing.Path} is assumed to be no part of a lake table");
                break;
            }
        }

        return null;
    }

    private static IEnumerable<string> Ancestors(string place)
    {
        for (; place is not ("" or [.., '/']); place = FileListing.FolderOf(place)) yield return place;
    }

    [GeneratedRegex(@"^v?[0-9].*\.metadata\.json")]
    private static partial Regex IcebergVersion();

    /// <summary>The folder by which a format's tables are recognized, and a test for the names of its files.</summary>
    private sealed record Mark(string Format, string Folder, Func<string, bool>? Fits = null);

    private sealed record Offer(long? Kept, long? Latest);
}
