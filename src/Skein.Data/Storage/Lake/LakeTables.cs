using System.Collections.Concurrent;
using System.Text.RegularExpressions;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>
/// Finds the Delta Lake, Iceberg or Hudi table that a path reaches into. Their folders keep the files of removed rows, so only a table's
/// log can say which files to read.
/// </summary>
/// <remarks>
/// <c>_delta_log</c>, <c>metadata/*.metadata.json</c> or <c>.hoodie</c> marks a table. Only the columns of a Delta Lake table's schema are
/// read, and partition values always come from its log. Under <c>--local-data</c>, the version is recorded only if the hosts agree.
/// </remarks>
internal static partial class LakeTables
{
    private const string Delta = "Delta Lake";

    private static readonly Mark[] Formats =
    [
        new(Delta, DeltaListing.Folder), new("Iceberg", "metadata", static name => IcebergVersion().IsMatch(name)), new("Hudi", ".hoodie"),
    ];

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
        DeltaLog? log = null;
        Offer[] all = group.Run(MakeOffer);
        if (all.All(static offer => offer.Latest is null)) return null;
        Offer[] peers = [.. all.Skip(group.Rank - group.Peers.Rank).Take(group.Peers.Count)];
        long? kept = peers.Max(static offer => offer.Kept), version = kept ?? peers.Max(static offer => offer.Latest);
        return group.Run(Open).Distinct().ToArray() is [var common] ? common : null;

        Offer MakeOffer()
        {
            table = IsOtherFormat(path) ? null : DeltaAround(new(path), []);
            if (table is null) return new(null, null);
            if (Pinned.Value?.GetValueOrDefault(table) is { } pinned) return new(pinned.Version, pinned.Version);
            log = DeltaLog.Open(table);
            return new(resumed?.Invoke(), log.Latest);
        }

        long? Open()
        {
            if (version is not { } wanted || Pinned.Value?.GetValueOrDefault(table ?? "")?.Version == wanted) return version;
            // Another rank may have listed the log after a later commit.
            if (table is not null && (log is null || log.Latest < wanted)) log = DeltaLog.Open(table);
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

    /// <summary>Refuses to train on a table that <see cref="Pin"/> has found without live files.</summary>
    /// <exception cref="InvalidDataException">The path names such a table.</exception>
    public static void RefuseEmpty(string path)
    {
        if (Pinned.Value?.GetValueOrDefault(new FileListing(path).Place) is not { HasFiles: false } snapshot) return;
        throw new InvalidDataException(
            $"version {snapshot.Version} of the {Delta} table {path} has no rows to train on: wait for its writer, or name other data");
    }

    /// <summary>Returns whether a URL is that of a Delta Lake table, without listing its files.</summary>
    public static bool IsRemoteTable(string path)
    {
        if (ObjectStore.Of(path) is null || IsOtherFormat(path)) return false;
        var listing = new FileListing(path);
        return Around(listing, Ancestors(listing.Place).Take(1), Formats[..1], []) is not null;
    }

    /// <summary>
    /// Returns the live files that a path names in a Delta Lake table, or one file without rows if there are none; null if the path names
    /// ordinary files.
    /// </summary>
    /// <exception cref="InvalidDataException">It reaches into a table whose live rows cannot be read this way.</exception>
    public static DataFile[]? Find(FileListing listing, List<Notice> notices)
    {
        // To find out whether a URL is a single file, the listing would include the whole log.
        if (!MayBePart(listing.Root) && !IsRemoteTable(listing.Root) && listing.IsSingle) return null;
        if (DeltaAround(listing, notices) is { } table) return FindLive(listing, table, notices);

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

    private static DataFile[]? FindLive(FileListing listing, string table, List<Notice> notices)
    {
        if (Pinned.Value?.GetValueOrDefault(table) is not { } snapshot)
        {
            var log = DeltaLog.Open(table);
            snapshot = new(table, log, log.Latest);
        }

        DataFile[] live = snapshot.Select(listing);
        string version = $"version {snapshot.Version} of the {Delta} table {table}";
        string noRows = $"{listing.Path} has no rows in {version}";
        bool isWholeTable = listing.Place == table && listing.Root == listing.Path;
        if (live is [] && !isWholeTable)
        {
            if (listing.Names is not [] && !listing.Names.Any(MayBePart)) return null;
            // A removed file, another folder, or a pattern that has never matched is a mistake. An emptied partition is not.
            string inside = listing.Place[table.Length..] + listing.Path[listing.Root.Length..];
            bool wasPartition = inside.Contains('=') && listing.Names is not [];
            if (listing.IsSingle || (snapshot.HasFiles && !wasPartition)) throw new InvalidDataException(noRows);
        }

        notices.Add(NoticeCode.TableLayout, live is [] ? noRows : $"reading {Plural.Count(live.Length, "file")} of {version}");
        notices.AddRange(snapshot.Notices);
        return live is [] ? [snapshot.CreateEmptyFile(listing.Path)] : live;
    }

    private static bool IsOtherFormat(string path) => FileFormats.Likelihood(path) > 1 && !MayBePart(path);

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
                    bool isKnown = mark.Format == Delta && IsKnownDeltaTable(listing, place);
                    if (isKnown || listing.HasFile($"{place}/{mark.Folder}/", mark.Fits)) return (mark.Format, place);
                }
            }
            catch (IOException) when (place == listing.Place && FileFormats.ExtensionOf(place) != "" && listing.IsSingle)
            {
                // Azure Data Lake refuses to list below a file.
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

    // Spares a page of the log's listing. Only the named place is asked for its pointer, since few of its ancestors are tables.
    private static bool IsKnownDeltaTable(FileListing listing, string place) => Pinned.Value?.ContainsKey(place) == true
        || (place == listing.Place && ObjectStore.Of(place)?.Find($"{place}/{DeltaListing.Folder}/{DeltaPointer.FileName}") is not null);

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
