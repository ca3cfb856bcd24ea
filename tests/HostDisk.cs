using Skein.Training.Checkpointing;

namespace Skein.TestKit;

/// <summary>A folder that has the same name on every host, but other files.</summary>
internal sealed class HostDisk(string path) : CheckpointStorage
{
    private readonly FolderStorage real = new(path);

    public override string Name => "/home/run/checkpoints";

    public override IReadOnlyList<string> Folders() => real.Folders();

    public override IReadOnlyDictionary<string, long> Files(string folder) => real.Files(folder);

    public override void Write(string folder, string file, Stream content) => real.Write(folder, file, content);

    public override Stream OpenRead(string folder, string file, long offset, long length) =>
        real.OpenRead(folder, file, offset, length);

    public override void Delete(string folder, IReadOnlyCollection<string> files) => real.Delete(folder, files);

    public override IDisposable? TryLock() => real.TryLock();
}
