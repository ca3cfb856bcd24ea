using Skein.Training.Checkpointing.Buckets;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Durable storage for checkpoints that all ranks share: named files in one level of folders. Implementations must be thread-safe.
/// </summary>
public abstract class CheckpointStorage
{
    /// <summary>The storage's path or URL, as shown in log and error messages.</summary>
    public abstract string Name { get; }

    /// <summary>The number of concurrent reads to use; high for storage with high latency.</summary>
    public virtual int ReadsAtOnce => 4;

    /// <summary>The object store behind this storage; null for any other kind.</summary>
    internal virtual Bucket? AsBucket => null;

    /// <summary>Returns the names of all folders in the storage.</summary>
    public abstract IReadOnlyList<string> Folders();

    /// <summary>Returns the size in bytes of each file in a folder, by file name; empty if the folder does not exist.</summary>
    public abstract IReadOnlyDictionary<string, long> Files(string folder);

    /// <summary>Writes a file atomically and durably: until this returns, readers and crashes see the previous content.</summary>
    /// <param name="folder">The file's folder, which is created if missing; empty for the top level.</param>
    /// <param name="file">The file's name.</param>
    /// <param name="content">The content, which is read from its beginning to its end.</param>
    /// <exception cref="IOException">The file cannot be written; the message says why.</exception>
    public abstract void Write(string folder, string file, Stream content);

    /// <summary>Opens a byte range of a file for sequential reading.</summary>
    /// <param name="folder">The file's folder.</param>
    /// <param name="file">The file's name.</param>
    /// <param name="offset">The range's first byte.</param>
    /// <param name="length">The bytes needed. The stream may have more, or fewer if the file ends.</param>
    /// <exception cref="IOException">The file cannot be read.</exception>
    public abstract Stream OpenRead(string folder, string file, long offset, long length);

    /// <summary>Deletes the given files, ignoring missing ones, and then deletes the folder if it is empty.</summary>
    public abstract void Delete(string folder, IReadOnlyCollection<string> files);

    /// <summary>Takes the storage's write lock, which is released on disposal or when the process dies.</summary>
    /// <returns>Null if another job holds the lock.</returns>
    public abstract IDisposable? TryLock();

    /// <summary>Reads a byte range of a file.</summary>
    /// <param name="folder">The file's folder.</param>
    /// <param name="file">The file's name.</param>
    /// <param name="offset">The range's first byte.</param>
    /// <param name="to">The buffer to fill, whose length is that of the range.</param>
    /// <exception cref="IOException">The file cannot be read, or ends before the range does.</exception>
    public void Read(string folder, string file, long offset, Span<byte> to)
    {
        using Stream part = OpenRead(folder, file, offset, to.Length);
        Fill(to, part, folder, file);
    }

    /// <summary>Returns the bytes that can still be written; null if there is no known limit.</summary>
    internal virtual long? MeasureFreeBytes() => null;

    /// <summary>Tells whether a folder is a link to one elsewhere, whose content must not be changed.</summary>
    internal virtual bool IsLink(string folder) => false;

    /// <summary>Removes a folder that is a link, but not its target. Does nothing to a real folder.</summary>
    internal virtual void Unlink(string folder) { }

    /// <summary>Reads the first <c>length</c> bytes of a file.</summary>
    internal byte[] ReadAll(string folder, string file, long length)
    {
        var content = new byte[length];
        Read(folder, file, 0, content);
        return content;
    }

    /// <summary>Fills a buffer from a stream that <see cref="OpenRead"/> has returned.</summary>
    /// <exception cref="EndOfStreamException">The file ends too early; the message names it.</exception>
    internal void Fill(Span<byte> to, Stream part, string folder, string file)
    {
        if (part.ReadAtLeast(to, to.Length, throwOnEndOfStream: false) == to.Length) return;
        throw new EndOfStreamException($"{Name}/{folder}/{file} ends earlier than its index says");
    }
}
