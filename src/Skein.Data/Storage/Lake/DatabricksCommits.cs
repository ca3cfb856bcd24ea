using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Data.Tables;

namespace Skein.Data.Storage.Lake;

/// <summary>
/// Follows the markers that Databricks writes beside plain files. A job creates <c>_started_ID</c>, then parts with <c>-tid-ID-</c> in
/// their names, and last <c>_committed_ID</c>, which lists the parts that it added and removed. Parts without any marker count.
/// </summary>
internal static partial class DatabricksCommits
{
    private const string Started = "_started_", Committed = "_committed_";

    /// <summary>Returns a listing's names without the parts of unfinished jobs, and without overwritten ones.</summary>
    /// <exception cref="InvalidDataException">A marker is damaged, or no file is left.</exception>
    public static string[] Filter(FileListing listing, List<Notice> notices)
    {
        string[] all = listing.Names;
        if (!all.Any(Transaction().IsMatch)) return all;
        string[] live = PinnedFiles.List("committed", listing.Path, () =>
            [.. all.Except(all.GroupBy(FileListing.FolderOf).SelectMany(folder => FindStale(listing, folder.Key, folder)))]);
        if (live.Length == 0)
        {
            throw new InvalidDataException($"{listing.Path} has no files that Databricks has committed: wait for its job, or run it again");
        }

        if (live.Length < all.Length)
        {
            notices.Add(NoticeCode.UnusedFile,
                $"ignored {Plural.Count(all.Length - live.Length, "file")} in {listing.Path} that Databricks has not committed or has "
                + $"replaced, such as {all.Except(live).First()}");
        }

        return live;
    }

    private static IEnumerable<string> FindStale(FileListing listing, string folder, IEnumerable<string> names)
    {
        HashSet<string> markers = [.. listing.ListMarkers(folder)];
        HashSet<string> added = [], removed = [];
        DataFile[] commits = [.. markers.Where(static marker => marker.StartsWith(Committed, StringComparison.Ordinal))
            .Select(marker => listing.Describe($"{folder}/{marker}".TrimStart('/')))];
        foreach (Commit commit in commits.DownloadAhead().Select(ReadCommit))
        {
            added.UnionWith(commit.Added ?? []);
            removed.UnionWith(commit.Removed ?? []);
        }

        return names.Where(name => IsStale(Path.GetFileName(name)));

        bool IsStale(string part)
        {
            string id = Transaction().Match(part).Groups[1].Value;
            bool isTracked = markers.Contains(Started + id) || markers.Contains(Committed + id);
            return removed.Contains(part) || (isTracked && !added.Contains(part));
        }
    }

    private static Commit ReadCommit(DataFile marker)
    {
        try
        {
            using Stream stream = marker.Open();
            return JsonSerializer.Deserialize<Commit>(stream, JsonSerializerOptions.Web) ?? throw new JsonException();
        }
        catch (JsonException error)
        {
            throw new InvalidDataException(
                $"the Databricks commit {marker.Name} is truncated or damaged: wait for its job, or write the folder again", error);
        }
    }

    [GeneratedRegex("-tid-([0-9]+)-")]
    private static partial Regex Transaction();

    private sealed record Commit(string[]? Added, string[]? Removed);
}
