using System.Text;
using Skein.Core.Platform;

namespace Skein.Core.Files;

/// <summary>Writes files atomically and durably: after a crash, a file has either its old or its new content. Thread-safe.</summary>
internal static unsafe class DurableFile
{
    private const int NoSpace = 28;

    // Large enough for the disk, and small enough that it soon has something to do.
    private const int PieceBytes = 8 << 20;

    // Made anew for each file, however small; larger pieces pass it by.
    private const int BufferBytes = 16 << 10;

    // A lock's holder only checks and renames a file, so one that takes longer is frozen.
    private static readonly TimeSpan LongestLock = TimeSpan.FromSeconds(30);

    private static volatile bool simulatesFullDisk;

    /// <summary>Whether every write of a whole file in this process fails as on a full disk. Fault injection sets it.</summary>
    public static bool SimulatesFullDisk { get => simulatesFullDisk; set => simulatesFullDisk = value; }

    /// <summary>
    /// Writes a temporary file, flushes it to disk and renames it over <paramref name="path"/>, creating the directory if necessary.
    /// Readers see the old or the new content, and the last writer wins. An existing symbolic link is replaced, not followed.
    /// </summary>
    /// <param name="path">The file.</param>
    /// <param name="write">Writes the content, which it can read again.</param>
    /// <param name="ownerOnly">Whether only this user may read the file; else it has the rights of any new file.</param>
    /// <exception cref="IOException">The file cannot be written; its previous content is kept.</exception>
    /// <exception cref="UnauthorizedAccessException">The folder cannot be written to; the file is as before.</exception>
    public static void Write(string path, Action<FileStream> write, bool ownerOnly = false) =>
        WriteAndPublish(path, write, ownerOnly, temporary => SystemFiles.Current.Replace(temporary, path));

    /// <summary>
    /// Atomically writes the rest of a stream to a file. An <see cref="UnmanagedMemoryStream"/> is copied straight to the page cache, with
    /// disk writes starting during the copy.
    /// </summary>
    /// <param name="path">The file.</param>
    /// <param name="content">Read to its end.</param>
    /// <exception cref="IOException">The file cannot be written; its previous content is kept.</exception>
    /// <exception cref="UnauthorizedAccessException">The folder cannot be written to; the file is as before.</exception>
    public static void Write(string path, Stream content)
    {
        ArgumentNullException.ThrowIfNull(content);
        Write(path, file =>
        {
            if (content is not UnmanagedMemoryStream memory)
            {
                content.CopyTo(file, 1 << 20);
                return;
            }

            while (memory.Position < memory.Length)
            {
                int length = (int)Math.Min(PieceBytes, memory.Length - memory.Position);
                file.Write(new ReadOnlySpan<byte>(memory.PositionPointer, length));
                memory.Position += length;
                SystemFiles.Current.StartWriting(file.SafeFileHandle, file.Position - length, length);
            }
        });
    }

    /// <summary>Appends a line in a single write, so that lines from concurrent processes never interleave.</summary>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static void AppendLine(string path, string line) => AppendBytes(path, Encoding.UTF8.GetBytes(line + '\n'));

    /// <summary>Appends bytes in a single write, without keeping the file open or locked.</summary>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static void AppendBytes(string path, ReadOnlySpan<byte> bytes) => SystemFiles.Current.Append(LocalPath.Checked(path), bytes);

    /// <summary>Writes a file that several processes may write at once, unless it already has this content.</summary>
    internal static void WriteOnce(string path, byte[] content) =>
        WriteOnce(path, () => File.ReadAllBytes(path).AsSpan().SequenceEqual(content), file => file.Write(content));

    /// <summary>
    /// Creates a file that many processes may want at once, such as a cached library. The first writer wins: an intact file is never
    /// replaced, since others may have it open or mapped, and on NFS those on other hosts would lose it.
    /// </summary>
    /// <param name="path">The file.</param>
    /// <param name="isIntact">Checks the existing file. A damaged one is replaced.</param>
    /// <param name="write">Writes the content.</param>
    /// <exception cref="IOException">The file cannot be written.</exception>
    /// <exception cref="UnauthorizedAccessException">The folder cannot be written to.</exception>
    internal static void WriteOnce(string path, Func<bool> isIntact, Action<FileStream> write)
    {
        if (!IsFinished()) WriteAndPublish(path, write, ownerOnly: false, Publish);

        bool IsFinished() => File.Exists(path) && isIntact();

        void Publish(string temporary)
        {
            if (!SystemFiles.Current.TryLink(temporary, path))
            {
                // Another writer has won, the file is damaged, or there are no hard links. Only one process at a time decides which.
                using FileStream? turn = FileLock.Wait($"{path}.lock", LongestLock, static () => 0, FileOptions.DeleteOnClose);
                if (!IsFinished()) SystemFiles.Current.Replace(temporary, path);
            }

            File.Delete(temporary);
        }
    }

    private static void WriteAndPublish(string path, Action<FileStream> write, bool ownerOnly, Action<string> publish)
    {
        string folder = Path.GetDirectoryName(Path.GetFullPath(LocalPath.Checked(path)))!;
        Directory.CreateDirectory(folder);
        // Not by the process's number: containers that share the folder may have the same ones.
        string temporary = $"{path}.{Random.Shared.NextInt64()}.tmp";
        var options = new FileStreamOptions { Mode = FileMode.CreateNew, Access = FileAccess.ReadWrite, BufferSize = BufferBytes };
        try
        {
            using (FileStream file = ownerOnly ? SystemFiles.Current.CreatePrivate(temporary, options) : new(temporary, options))
            {
                write(file);
                if (SimulatesFullDisk) throw new IOException($"No space left on device : '{path}'", NoSpace);
                file.Flush(flushToDisk: true);
            }

            publish(temporary);
        }
        catch
        {
            File.Delete(temporary);
            throw;
        }

        SystemFiles.Current.FlushDirectory(folder);
    }
}
