using System.Collections.Concurrent;

namespace Skein.Federated.Server.Storage;

/// <summary>The memory of this process, for a coordinator that nobody has to go on with.</summary>
/// <remarks><c>--state memory:</c> selects it.</remarks>
internal sealed class MemoryStore(string folder) : CoordinatorStore
{
    /// <summary>The state's name.</summary>
    public const string Name = "memory:";

    private readonly ConcurrentDictionary<string, byte[]> contents = new();

    public override string Folder { get; } = Path.GetFullPath(folder);

    public override bool OutlivesProcess => false;

    public override Task<byte[]?> ReadAsync(string name) => Task.FromResult(contents.GetValueOrDefault(name));

    public override Task WriteAsync(string name, ReadOnlyMemory<byte> content)
    {
        contents[name] = content.ToArray();
        return Task.CompletedTask;
    }

    public override Task<byte[]> AddAsync(string name, byte[] content) => Task.FromResult(contents.GetOrAdd(name, content));

    public override Task DeleteAsync(string name)
    {
        contents.TryRemove(name, out _);
        return Task.CompletedTask;
    }

    public override void Dispose() => contents.Clear();
}
