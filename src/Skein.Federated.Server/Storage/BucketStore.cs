using Skein.Training.Checkpointing;

namespace Skein.Federated.Server.Storage;

/// <summary>Keeps what is as large as a model in a storage of its own, such as a bucket, and the rest where it was.</summary>
/// <param name="small">For the rest; disposed along.</param>
/// <param name="large">For models, updates, and what else has a value for each parameter.</param>
internal sealed class BucketStore(CoordinatorStore small, CheckpointStorage large) : CoordinatorStore
{
    private const string File = "content";

    public override string Folder => small.Folder;

    public override bool OutlivesProcess => small.OutlivesProcess;

    public override Task<byte[]?> ReadAsync(string name) => IsLarge(name) ? Task.Run(() => Read(name)) : small.ReadAsync(name);

    public override Task WriteAsync(string name, ReadOnlyMemory<byte> content) => IsLarge(name)
        ? Task.Run(() => large.Write(FolderOf(name), File, new MemoryStream(content.ToArray(), writable: false)))
        : small.WriteAsync(name, content);

    public override Task<(byte[] Content, long Version)?> ReadVersionAsync(string name) => small.ReadVersionAsync(name);

    public override Task<long?> ReplaceAsync(string name, byte[] content, long? version) => small.ReplaceAsync(name, content, version);

    public override Task<byte[]> AddAsync(string name, byte[] content) => small.AddAsync(name, content);

    public override Task DeleteAsync(string name) =>
        IsLarge(name) ? Task.Run(() => large.Delete(FolderOf(name), [File])) : small.DeleteAsync(name);

    public override void Configure(ISiloBuilder silo, SiloEndpoint endpoint) => small.Configure(silo, endpoint);

    public override Task MonitorAsync(CancellationToken cancellationToken) => small.MonitorAsync(cancellationToken);

    public override void Dispose() => small.Dispose();

    private static bool IsLarge(string name) => name.Split('/')[0] is "vectors" or "updates" or "memory" or "sums";

    // Storages of checkpoints have folders of one level.
    private static string FolderOf(string name) => name.Replace('/', '-');

    private byte[]? Read(string name)
    {
        if (!large.Files(FolderOf(name)).TryGetValue(File, out long length)) return null;
        byte[] content = new byte[length];
        large.Read(FolderOf(name), File, 0, content);
        return content;
    }
}
