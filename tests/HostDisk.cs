using Skein.Training.Checkpointing;

namespace Skein.TestKit;

/// <summary>A folder that has the same name on every host, but other files.</summary>
internal sealed class HostDisk(string path) : CheckpointStorage
{
    private readonly FolderStorage real = new(path);

    public override string Name => "/home/run/checkpoints";

    /// <summary>Called before the folders are listed, so that a test can make that fail.</summary>
    public Action? Listing { get; set; }

    /// <summary>Called with a file's name before it is written, so that a test can delay that or make it fail.</summary>
    public Action<string>? Writing { get; set; }

    public override IReadOnlyList<string> Folders()
    {
        Listing?.Invoke();
        return real.Folders();
    }

    public override IReadOnlyDictionary<string, long> Files(string folder) => real.Files(folder);

    public override void Write(string folder, string file, Stream content)
    {
        Writing?.Invoke(file);
        real.Write(folder, file, content);
    }

    public override Stream OpenRead(string folder, string file, long offset, long length) =>
        real.OpenRead(folder, file, offset, length);

    public override void Delete(string folder, IReadOnlyCollection<string> files) => real.Delete(folder, files);

    public override IDisposable? TryLock() => real.TryLock();
}
