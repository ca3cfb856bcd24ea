using System.Net;
using Skein.Collectives.Primitives;

namespace Skein.Training.Checkpointing.Buckets;

/// <content>
/// Lists the objects in an object store, page by page. A store has only flat keys; a "folder" is a key prefix that is empty or ends with a
/// slash. A request with the delimiter "/" returns one level of a folder, and one without it returns all depths.
/// S3's directory buckets (Express One Zone) refuse any prefix that is not a folder, and cannot start after a given key. In both cases, the
/// code lists the whole folder instead, and filters it here.
/// </content>
internal abstract partial class Bucket
{
    /// <summary>Whether the service's API can start a listing after a given key.</summary>
    protected virtual bool CanListAfter => false;

    /// <summary>Lists the objects whose keys start with a prefix, lazily and at any depth.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public IEnumerable<BucketFile> ListObjects(string prefix)
    {
        // The server's filter is tried first, because the folder around one object may hold millions.
        BucketListing? first = TryListFirstPage(prefix);
        IEnumerable<BucketFile> files = first is null
            ? FilterFolder(prefix)
            : ListPages(prefix, null, Timeouts, reportsMissingBucket: true, first).SelectMany(static page => page.Files);
        foreach (BucketFile file in files) yield return file;
    }

    /// <summary>
    /// Lists the objects directly in a folder whose keys sort after <paramref name="after"/>; null without <see cref="CanListAfter"/>.
    /// </summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public IEnumerable<BucketFile>? TryListAfter(string folder, string after)
    {
        if (!CanListAfter) return null;
        BucketListing? first = null;
        try
        {
            first = ListPage(new(folder, "/", After: after), Timeouts, reportsMissingBucket: true);
        }
        catch (IOException error) when (StatusOf(error) is HttpStatusCode.BadRequest or HttpStatusCode.NotImplemented)
        {
            // Directory buckets refuse the parameter, so they list the whole folder.
        }

        return ListPages(folder, "/", Timeouts, reportsMissingBucket: true, first).SelectMany(static page => page.Files)
            .Where(file => string.CompareOrdinal(file.Key, after) > 0);
    }

    /// <summary>Lists the objects and subfolders directly in a folder.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public BucketListing ListFolder(string folder)
    {
        BucketListing[] pages = [.. ListPages(folder, "/", Timeouts, reportsMissingBucket: true)];
        return new([.. pages.SelectMany(static page => page.Files)], [.. pages.SelectMany(static page => page.Folders)]);
    }

    /// <summary>Lists the objects in a folder: at any depth, or with a delimiter only one level.</summary>
    public IEnumerable<BucketFile> ListBelow(string folder, string? delimiter, BucketTimeouts limits) =>
        ListPages(folder, delimiter, limits).SelectMany(static page => page.Files);

    /// <summary>Returns the first page for a key prefix; null if the service refuses a prefix that ends within a name.</summary>
    private BucketListing? TryListFirstPage(string prefix)
    {
        try
        {
            return ListPage(new(prefix, Delimiter: null), Timeouts, reportsMissingBucket: true);
        }
        catch (IOException error) when (prefix is [.., not '/'] && AnswerOf(error.InnerException)?.Status == HttpStatusCode.BadRequest)
        {
            return null;
        }
    }

    /// <summary>Emulates a listing by key prefix: lists the parent folder, and filters its entries here.</summary>
    private IEnumerable<BucketFile> FilterFolder(string prefix)
    {
        BucketListing parent = ListFolder(prefix[..(prefix.LastIndexOf('/') + 1)]);
        IEnumerable<BucketFile> below = parent.Folders.Where(Matches).SelectMany(ListObjects);
        return parent.Files.Where(file => Matches(file.Key)).Concat(below).OrderBy(static file => file.Key, StringComparer.Ordinal);

        bool Matches(string key) => key.StartsWith(prefix, StringComparison.Ordinal);
    }

    /// <summary>Requests one page after another. A caller that already has the first page passes it as <paramref name="first"/>.</summary>
    private IEnumerable<BucketListing> ListPages(
        string prefix, string? delimiter, BucketTimeouts limits, bool reportsMissingBucket = false, BucketListing? first = null)
    {
        BucketListing page = first ?? ListPage(new(prefix, delimiter), limits, reportsMissingBucket);
        yield return page;
        while (!string.IsNullOrEmpty(page.Next))
        {
            page = ListPage(new(prefix, delimiter, page.Next), limits, reportsMissingBucket);
            yield return page;
        }
    }

    /// <summary>
    /// Requests one page. With <paramref name="reportsMissingBucket"/>, a missing bucket throws <see cref="FileNotFoundException"/>, as
    /// missing input data does on a disk.
    /// </summary>
    private BucketListing ListPage(BucketQuery query, BucketTimeouts limits, bool reportsMissingBucket)
    {
        try
        {
            return SendAsync(attempt => ListAsync(query, attempt.Token), limits).Block();
        }
        catch (IOException error) when (reportsMissingBucket && AnswerOf(error.InnerException)?.Code == MissingBucket.Code)
        {
            throw new FileNotFoundException(MissingBucket.Message, error);
        }
    }
}

/// <summary>The request for one page of a listing.</summary>
/// <param name="Start">The prefix of the keys.</param>
/// <param name="Delimiter">A slash for one level, or null for any depth.</param>
/// <param name="Next">The previous page's token, or null.</param>
/// <param name="After">The key after which the listing starts, or null.</param>
internal sealed record BucketQuery(string Start, string? Delimiter, string? Next = null, string? After = null);

/// <summary>A listing: the objects, the subfolders (each with a final slash), and the token of the next page if there is one.</summary>
internal sealed record BucketListing(IReadOnlyList<BucketFile> Files, IReadOnlyList<string> Folders, string? Next = null);
