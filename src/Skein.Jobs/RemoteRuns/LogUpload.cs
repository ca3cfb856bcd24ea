using Skein.Training.Checkpointing.Buckets;

namespace Skein.Jobs.RemoteRuns;

/// <summary>Keeps a growing file up to date in a bucket without sending its old records again. Not thread-safe.</summary>
/// <remarks>
/// New bytes go to the file's <see cref="LogTail"/>. Other programs read only the object, so the tail is merged into it when the file has
/// grown by a tenth, and when the job ends. The service builds the new object from the old one. Where it cannot, as for a small object, the
/// file is uploaded whole each time that it has doubled. Either way, the total work is linear in the file's size.
/// </remarks>
/// <param name="storage">The run directory.</param>
/// <param name="directory">The staging directory.</param>
/// <param name="name">The file.</param>
internal sealed class LogUpload(Bucket storage, string directory, string name)
{
    private const double GrowthPerMerge = 1.1;

    private readonly LogTail tail = new(storage, name);

    // The end of what the bucket has, and the name of the segment that follows there; null before the first upload.
    private (long Offset, string Segment)? next;
    private long lengthAtLastMerge;

    /// <summary>Whether this process has uploaded segments that are not merged yet.</summary>
    public bool HasTail { get; private set; }

    /// <summary>Notes that the bucket has all of the file, which was downloaded from there.</summary>
    public void MarkStored()
    {
        using FileStream file = Open();
        MarkStored(file, file.Length);
    }

    /// <summary>Uploads the file's changes.</summary>
    /// <param name="isFinal">Whether the object itself must be complete afterwards.</param>
    /// <returns>The bytes that were sent.</returns>
    /// <exception cref="IOException">A request failed; the call can be repeated.</exception>
    public long Upload(bool isFinal)
    {
        using FileStream file = Open();
        // Asked each time, because another process may have written the object: a worker that commits, or another node's rank 0.
        if (FindStart(file) is not { } stored) return Replace(file);
        if (stored.Length == file.Length) return 0;
        bool mustMerge = isFinal || file.Length >= 2 * stored.Length;
        bool isMergeDue = file.Length >= GrowthPerMerge * Math.Max(stored.Length, lengthAtLastMerge);
        if ((mustMerge || isMergeDue) && TryAppend(stored, file) is { } appended) return appended;
        if (mustMerge) return Replace(file);

        long sent = tail.Upload(file, Math.Max(stored.Length, CountStoredBytes(file)));
        MarkStored(file, file.Position);
        HasTail = true;
        return sent;
    }

    /// <summary>Merges the tail of a file that has not changed since its last upload, unless another node has taken it further.</summary>
    /// <exception cref="IOException">A request failed.</exception>
    public void Complete()
    {
        using FileStream file = Open();
        if (FindStart(file) is not { } stored || stored.Length == file.Length) return;
        if (TryAppend(stored, file) is null) Replace(file);
    }

    /// <summary>Deletes the tail of a file that is gone or has started again.</summary>
    public void DeleteTail() => tail.Delete();

    private BucketFile? FindStart(FileStream file)
    {
        BucketFile? stored = storage.ListObjects(name).FirstOrDefault(found => found.Key == name);
        return stored is not null && tail.IsStartOf(stored, file) ? stored : null;
    }

    private long CountStoredBytes(FileStream file)
    {
        if (next is not { } end || end.Offset > file.Length) return 0;
        return LogTail.NameSegment(file, end.Offset) == end.Segment ? end.Offset : 0;
    }

    private long? TryAppend(BucketFile stored, FileStream file)
    {
        lengthAtLastMerge = file.Length;
        file.Position = stored.Length;
        if (!storage.TryAppend(stored, file)) return null;
        long end = file.Position;
        tail.Delete(before: end);
        HasTail = false;
        return end - stored.Length;
    }

    private long Replace(FileStream file)
    {
        next = null;
        file.Position = 0;
        storage.Write("", name, file);
        tail.Delete();
        HasTail = false;
        return file.Position;
    }

    private void MarkStored(FileStream file, long end) => next = (end, LogTail.NameSegment(file, end));

    private FileStream Open() =>
        new(Path.Combine(directory, name), FileMode.Open, FileAccess.Read, FileShare.ReadWrite | FileShare.Delete, bufferSize: 0);
}
