using Skein.Collectives.Files;

namespace Skein.Training.Checkpointing;

/// <summary>Checkpoints in a folder of a file system, which all ranks see.</summary>
/// <param name="path">Made where there is none, once something is written.</param>
/// <exception cref="ArgumentException">The path is a URL. For <c>s3://</c>, use <c>S3Storage</c> from Skein.Training.S3.</exception>
public sealed class FolderStorage(string path) : CheckpointStorage
{
    private const string LockFile = "checkpoints.lock";
    private const int ReadOnlyFileSystem = 30;

    private readonly string root = Path.GetFullPath(LocalPath.Checked(path));

    /// <inheritdoc/>
    public override string Name => root;

    /// <inheritdoc/>
    /// <remarks>The system reads ahead of each, and with more they are in each other's way.</remarks>
    public override int ReadsAtOnce => 2;

    /// <inheritdoc/>
    public override IReadOnlyList<string> Folders() =>
        Directory.Exists(root) ? [.. Directory.EnumerateDirectories(root).Select(static folder => Path.GetFileName(folder))] : [];

    /// <inheritdoc/>
    public override IReadOnlyDictionary<string, long> Files(string folder)
    {
        var there = new DirectoryInfo(Path.Combine(root, folder));
        var lengths = new Dictionary<string, long>();
        foreach (FileInfo file in there.Exists ? there.EnumerateFiles() : [])
        {
            try
            {
                lengths.Add(file.Name, file.Length);
            }
            catch (FileNotFoundException)
            {
                // Another rank is writing, and has just given the file its name.
            }
        }

        return lengths;
    }

    /// <inheritdoc/>
    public override void Write(string folder, string file, Stream content) =>
        DurableFile.Write(Path.Combine(root, folder, file), content);

    /// <inheritdoc/>
    public override Stream OpenRead(string folder, string file, long offset, long length) => new FileStream(
        Path.Combine(root, folder, file), new FileStreamOptions
        {
            Share = FileShare.Read | FileShare.Delete,
            Options = FileOptions.SequentialScan,
            BufferSize = 0,
        })
    {
        Position = offset,
    };

    /// <inheritdoc/>
    public override void Delete(string folder, IReadOnlyCollection<string> files)
    {
        ArgumentNullException.ThrowIfNull(files);
        string whole = Path.Combine(root, folder);
        if (!Directory.Exists(whole)) return;
        foreach (string file in files) File.Delete(Path.Combine(whole, file));
        if (!Directory.EnumerateFileSystemEntries(whole).Any()) Directory.Delete(whole);
    }

    /// <inheritdoc/>
    public override IDisposable? TryLock()
    {
        string file = Path.Combine(root, LockFile);
        try
        {
            Directory.CreateDirectory(root);
            // The system lets go of it when the process ends, however that ends.
            return new FileStream(file, FileMode.OpenOrCreate, FileAccess.ReadWrite, FileShare.None);
        }
        catch (IOException error) when (error.HResult != ReadOnlyFileSystem && File.Exists(file))
        {
            return null;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            throw new IOException($"checkpoints cannot be written to {root} ({error.Message}): make it writable, or give another", error);
        }
    }
}
