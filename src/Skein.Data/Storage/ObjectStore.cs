using System.Collections.Concurrent;
using Skein.Core.Files;

namespace Skein.Data.Storage;

/// <summary>
/// Remote storage, such as S3. Once it is registered, its URLs work wherever a table or images are opened by path. Objects are read in
/// pieces through a size-limited local cache. Implementations must be thread-safe, and retry transient failures themselves.
/// </summary>
internal abstract class ObjectStore
{
    // An object is listed before the others that start with its name, so one page is enough to find it.
    private const int FirstPage = 1000;

    private static readonly ConcurrentDictionary<string, ObjectStore> Registered = [];

    /// <summary>Null for the user's cache.</summary>
    internal DataCache? Cache { get; init; }

    /// <summary>Makes this process read URLs of a scheme, such as <c>s3</c>, from a store. It replaces an earlier one.</summary>
    public static void Register(string scheme, ObjectStore store) => Registered[scheme.ToLowerInvariant()] = store;

    /// <summary>Lists the objects whose URLs start with <paramref name="prefix"/>, at any depth, lazily and in ordinal order.</summary>
    /// <exception cref="FileNotFoundException">The bucket does not exist.</exception>
    /// <exception cref="IOException">The listing failed.</exception>
    public abstract IEnumerable<StoredObject> List(string prefix);

    /// <summary>Fills <paramref name="buffer"/> with an object's bytes from <paramref name="offset"/>.</summary>
    /// <exception cref="IOException">The download failed, or the object is no longer the listed version.</exception>
    public abstract void Read(StoredObject source, long offset, Span<byte> buffer);

    /// <summary>Returns an object; null if it does not exist.</summary>
    internal StoredObject? Find(string url) => List(url).Take(FirstPage).FirstOrDefault(found => found.Url == url);

    /// <summary>Lists the objects directly in a folder whose names sort after a text; null if a listing cannot start there.</summary>
    /// <param name="folder">A URL with a final slash.</param>
    /// <param name="after">The text, which need not be a name.</param>
    internal virtual IEnumerable<StoredObject>? TryListAfter(string folder, string after) => null;

    /// <summary>Returns a URL in the form SCHEME://BUCKET/KEY, with the key as it is stored.</summary>
    internal virtual string Normalize(string url) => url;

    /// <summary>Returns the store of a URL; null for a local path or an unregistered scheme.</summary>
    internal static ObjectStore? Of(string path) => LocalPath.SchemeOf(path) is { } scheme ? Registered.GetValueOrDefault(scheme) : null;
}

/// <summary>An object in an <see cref="ObjectStore"/>.</summary>
/// <param name="Url">The full URL.</param>
/// <param name="Length">The size in bytes.</param>
/// <param name="Version">A text that changes whenever the content does, such as an ETag.</param>
internal sealed record StoredObject(string Url, long Length, string Version);

/// <summary>A failure to fetch a file, which says nothing about its content: it must not be reported, or skipped, as damage.</summary>
internal sealed class DownloadException(string message, Exception cause) : IOException(message, cause)
{
    private static readonly string Prefix = $"{typeof(DownloadException).FullName}: ";

    /// <summary>Finds the failure behind a library's error. Native libraries keep only its text.</summary>
    public static DownloadException? Behind(Exception error) =>
        error as DownloadException
        ?? (error.InnerException is { } inner ? Behind(inner) : null)
        ?? (error.Message.Split(Prefix, 2) is [_, var text] ? new(text.Split('\n')[0].TrimEnd(), error) : null);
}
