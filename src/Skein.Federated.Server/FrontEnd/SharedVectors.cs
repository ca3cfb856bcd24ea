namespace Skein.Federated.Server.FrontEnd;

/// <summary>Holds one copy of each stored vector for as long as any device downloads it. Thread-safe.</summary>
internal sealed class SharedVectors(CoordinatorStore store)
{
    /// <summary>The size of a download's parts. One of 64 KiB with its header would take a buffer on the large object heap.</summary>
    public const int PartBytes = 16_000;

    private readonly Dictionary<string, (Task<byte[]?> Content, int Readers)> vectors = [];
    private readonly Lock access = new();

    /// <summary>Calls <paramref name="send"/> with a vector, which it must not change; or with null if the store has none.</summary>
    public async Task LendAsync(string hash, Func<byte[]?, Task> send)
    {
        Task<byte[]?> content = Acquire(hash);
        try
        {
            await send(await content.ConfigureAwait(false)).ConfigureAwait(false);
        }
        finally
        {
            Release(hash);
        }
    }

    private Task<byte[]?> Acquire(string hash)
    {
        lock (access)
        {
            (Task<byte[]?>? content, int readers) = vectors.GetValueOrDefault(hash);
            content ??= Task.Run(() => store.ReadAsync(CoordinatorStore.VectorName(hash)));
            vectors[hash] = (content, readers + 1);
            return content;
        }
    }

    private void Release(string hash)
    {
        lock (access)
        {
            (Task<byte[]?> content, int readers) = vectors[hash];
            if (readers == 1) vectors.Remove(hash);
            else vectors[hash] = (content, readers - 1);
        }
    }
}
