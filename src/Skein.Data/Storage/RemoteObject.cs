using Skein.Data.Tables;

namespace Skein.Data.Storage;

/// <summary>A listed object with its store.</summary>
internal sealed record RemoteObject(ObjectStore Store, StoredObject Source)
{
    public DataCache Cache => Store.Cache ?? DataCache.Default;

    /// <summary>Returns the object as a table's file, with a <see cref="DataFile.Folder"/>.</summary>
    public DataFile ToFile(string folder) => new(Source.Url, Source.Length, () => new ObjectStream(this), folder)
    {
        Version = Source.Version,
        TryCache = Source.Length is > 0 and <= ObjectStream.PieceBytes ? () => ObjectStream.TryCache(this) : null,
        Remote = this,
    };

    /// <summary>Fills a buffer with one request.</summary>
    /// <exception cref="DownloadException">The request failed.</exception>
    public void Download(long offset, Span<byte> buffer)
    {
        try
        {
            Store.Read(Source, offset, buffer);
        }
        catch (IOException error)
        {
            throw new DownloadException($"{Source.Url} cannot be downloaded: {error.Message}", error);
        }
    }
}
