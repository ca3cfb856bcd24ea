using Microsoft.Win32.SafeHandles;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Stores checkpoints in a directory that all ranks share. Symbolic links are followed for reading, but their targets are never modified.
/// </summary>
/// <param name="path">The directory, which is created on the first write.</param>
/// <exception cref="ArgumentException">The path is a URL. For an object store, use <c>S3Storage</c> or <c>AzureStorage</c>.</exception>
public sealed class FolderStorage(string path) : CheckpointStorage
{
    private const string LockFile = "checkpoints.lock";

    private readonly string root = Path.GetFullPath(LocalPath.Checked(path));

    /// <inheritdoc/>
    public override string Name => root;

    /// <inheritdoc/>
    /// <remarks>The kernel reads ahead for each stream, and more streams compete for the disk.</remarks>
    public override int ReadsAtOnce => 2;

    /// <inheritdoc/>
    public override IReadOnlyList<string> Folders() =>
        Directory.Exists(root) ? [.. Directory.EnumerateDirectories(root).Select(static folder => Path.GetFileName(folder))] : [];

    /// <inheritdoc/>
    public override IReadOnlyDictionary<string, long> Files(string folder)
    {
        var directory = new DirectoryInfo(Path.Combine(root, folder));
        var lengths = new Dictionary<string, long>();
        foreach (FileInfo file in directory.Exists ? directory.EnumerateFiles() : [])
        {
            try
            {
                // A link's own length is that of its target's path. A broken one is listed as empty, so that rotation removes it.
                lengths.Add(file.Name, file.LinkTarget is null ? file.Length : TargetLength(file));
            }
            catch (FileNotFoundException)
            {
                // Another rank has just renamed its temporary file.
            }
        }

        return lengths;
    }

    /// <inheritdoc/>
    public override void Write(string folder, string file, Stream content) =>
        DurableFile.Write(Path.Combine(root, folder, file), content);

    /// <inheritdoc/>
    public override Stream OpenRead(string folder, string file, long offset, long length)
    {
        FileShare sharing = FileShare.Read | FileShare.Delete;
        var options = new FileStreamOptions { Share = sharing, Options = FileOptions.SequentialScan, BufferSize = 0 };
        return new FileStream(Path.Combine(root, folder, file), options) { Position = offset };
    }

    /// <inheritdoc/>
    public override void Delete(string folder, IReadOnlyCollection<string> files)
    {
        ArgumentNullException.ThrowIfNull(files);
        string directory = Path.Combine(root, folder);
        if (!Directory.Exists(directory)) return;
        foreach (string file in files) SystemFiles.Current.Delete(Path.Combine(directory, file));
        if (!Directory.EnumerateFileSystemEntries(directory).Any()) Directory.Delete(directory);
    }

    /// <inheritdoc/>
    public override IDisposable? TryLock()
    {
        try
        {
            Directory.CreateDirectory(root);
            return FileLock.TryTake(Path.Combine(root, LockFile));
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException($"checkpoints cannot be written to {root} ({error.Message}): make it writable, or choose another", error);
        }
    }

    // Some network file systems report no space at all, although they have enough.
    internal override long? MeasureFreeBytes()
    {
        long free = SystemFiles.Current.FreeBytes(root);
        return free > 0 ? free : null;
    }

    internal override bool IsLink(string folder) => new DirectoryInfo(Path.Combine(root, folder)).LinkTarget is not null;

    internal override void Unlink(string folder)
    {
        try
        {
            if (IsLink(folder)) File.Delete(Path.Combine(root, folder));
        }
        catch (UnauthorizedAccessException) when (!IsLink(folder))
        {
            // Another rank has already replaced the link by a real folder.
        }
    }

    // Opened rather than resolved by name: a relative target is relative to the real folder, which may itself be behind a link.
    private static long TargetLength(FileInfo link)
    {
        try
        {
            using SafeFileHandle target = File.OpenHandle(link.FullName, share: FileShare.ReadWrite | FileShare.Delete);
            return RandomAccess.GetLength(target);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException or NotSupportedException)
        {
            return 0;
        }
    }
}
