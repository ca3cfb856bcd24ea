using System.Net;
using Skein.Collectives;

namespace Skein.Training.Checkpointing;

/// <content>
/// Lists the objects in an object store, page by page. S3's directory buckets accept only prefixes that end with a slash.
/// </content>
internal abstract partial class Bucket
{
    /// <summary>Whether the service's API has <see cref="BucketQuery.After"/>.</summary>
    protected virtual bool CanListAfter => false;

    /// <summary>Lists the objects whose keys start with a text, lazily and at any depth.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public IEnumerable<BucketFile> ListObjects(string start)
    {
        // The server's filter is tried first, because the folder around one object may hold millions.
        BucketListing? first = TryListFirstPage(start);
        IEnumerable<BucketFile> files = first is null
            ? FilterFolder(start)
            : ListPages(start, null, Timeouts, isInput: true, first).SelectMany(static page => page.Files);
        foreach (BucketFile file in files) yield return file;
    }

    /// <summary>Lists the objects directly in a folder whose keys sort after a text; null if the service cannot start there.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public IEnumerable<BucketFile>? TryListAfter(string folder, string after)
    {
        if (!CanListAfter) return null;
        BucketListing? first = null;
        try
        {
            first = ListPage(new(folder, "/", After: after), Timeouts, isInput: true);
        }
        catch (IOException error) when (StatusOf(error) is HttpStatusCode.BadRequest or HttpStatusCode.NotImplemented)
        {
            // Directory buckets refuse the parameter, so they list the whole folder.
        }

        return ListPages(folder, "/", Timeouts, isInput: true, first).SelectMany(static page => page.Files)
            .Where(file => string.CompareOrdinal(file.Key, after) > 0);
    }

    /// <summary>Lists one level: the top for an empty text, or else a path that ends with a slash.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    public BucketListing ListFolder(string folder)
    {
        BucketListing[] pages = [.. ListPages(folder, "/", Timeouts, isInput: true)];
        return new([.. pages.SelectMany(static page => page.Files)], [.. pages.SelectMany(static page => page.Folders)]);
    }

    /// <summary>Lists the objects below a path that is empty or ends with a slash; with a delimiter, only one level.</summary>
    public IEnumerable<BucketFile> ListBelow(string folder, string? delimiter, BucketTimeouts limits) =>
        ListPages(folder, delimiter, limits).SelectMany(static page => page.Files);

    /// <summary>Returns the first page for a key prefix; null if the service refuses a prefix that ends within a name.</summary>
    private BucketListing? TryListFirstPage(string start)
    {
        try
        {
            return ListPage(new(start, Delimiter: null), Timeouts, isInput: true);
        }
        catch (IOException error) when (start is [.., not '/'] && AnswerOf(error.InnerException)?.Status == HttpStatusCode.BadRequest)
        {
            return null;
        }
    }

    /// <summary>Emulates a listing by key prefix: lists the parent folder, and filters its entries here.</summary>
    private IEnumerable<BucketFile> FilterFolder(string start)
    {
        BucketListing parent = ListFolder(start[..(start.LastIndexOf('/') + 1)]);
        IEnumerable<BucketFile> below = parent.Folders.Where(Matches).SelectMany(ListObjects);
        return parent.Files.Where(file => Matches(file.Key)).Concat(below).OrderBy(static file => file.Key, StringComparer.Ordinal);

        bool Matches(string key) => key.StartsWith(start, StringComparison.Ordinal);
    }

    private IEnumerable<BucketListing> ListPages(
        string start, string? delimiter, BucketTimeouts limits, bool isInput = false, BucketListing? first = null)
    {
        BucketListing page = first ?? ListPage(new(start, delimiter), limits, isInput);
        yield return page;
        while (!string.IsNullOrEmpty(page.Next))
        {
            page = ListPage(new(start, delimiter, page.Next), limits, isInput);
            yield return page;
        }
    }

    /// <summary>Requests one page. If the bucket holds input data, a missing bucket is reported as a missing file.</summary>
    private BucketListing ListPage(BucketQuery query, BucketTimeouts limits, bool isInput)
    {
        try
        {
            return SendAsync(attempt => ListAsync(query, attempt.Token), limits).Block();
        }
        catch (IOException error) when (isInput && AnswerOf(error.InnerException)?.Code == MissingBucket.Code)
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
