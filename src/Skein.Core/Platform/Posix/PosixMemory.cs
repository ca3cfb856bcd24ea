using System.IO.MemoryMappedFiles;

namespace Skein.Core.Platform.Posix;

/// <summary>A segment is a temporary file, which its owner deletes once all have mapped it. Waiting threads poll.</summary>
internal unsafe class PosixMemory : SystemMemory
{
    private const FileShare ShareAll = FileShare.ReadWrite | FileShare.Delete;

    public override SharedSegment Create(string name, long length)
    {
        string path = Path.Combine(Path.GetTempPath(), $"skein-{Guid.NewGuid():N}");
        var options = new FileStreamOptions { Mode = FileMode.CreateNew, Access = FileAccess.ReadWrite, Share = ShareAll };
        SharedSegment segment = Map(SystemFiles.Current.CreatePrivate(path, options), length, path);
        segment.IsTemporary = true;
        return segment;
    }

    public override SharedSegment Open(string location, long length)
    {
        var file = new FileStream(location, FileMode.Open, FileAccess.ReadWrite, ShareAll, 0);
        if (file.CanSeek && file.Length == length) return Map(file, length, location);

        // On Linux, the location is a descriptor of the owner, whose number may now stand for a pipe or another file.
        file.Dispose();
        throw new IOException($"{location} is no longer a shared segment of {length:N0} bytes");
    }

    public override void Sleep(int* word, int seen, int milliseconds)
    {
        if (Volatile.Read(ref *word) == seen) Thread.Sleep(Math.Min(1, milliseconds));
    }

    public override void Wake(int* word, int sleepers)
    {
    }

    /// <summary>Maps a file, and extends it if it is shorter.</summary>
    protected static SharedSegment Map(FileStream file, long length, string location)
    {
        try
        {
            var map = MemoryMappedFile.CreateFromFile(
                file, null, length, MemoryMappedFileAccess.ReadWrite, HandleInheritability.None, leaveOpen: true);
            return new SharedSegment(map, length, location, file);
        }
        catch
        {
            file.Dispose();
            throw;
        }
    }
}
