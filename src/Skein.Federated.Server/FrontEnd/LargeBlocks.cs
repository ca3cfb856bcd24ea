using System.Buffers;
using System.Collections.Concurrent;
using Microsoft.AspNetCore.Connections;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// Memory for what comes over connections, in blocks of 64 KiB: with the web server's own, of 4 KiB, an update of a megabyte takes 256
/// calls of the system, and as many pieces to put together. Thread-safe.
/// </summary>
/// <remarks>
/// The blocks are kept for reuse. The shared pool keeps only a few dozen, so each burst of a fleet's calls would leave hundreds of
/// megabytes of garbage. While all 64 MiB are in use, connections get small blocks from that pool.
/// </remarks>
internal sealed class LargeBlocks : MemoryPool<byte>, IMemoryPoolFactory<byte>
{
    private const int BlockBytes = 64 << 10, MaxBlocks = 1024;

    private readonly ConcurrentQueue<byte[]> free = new();
    private int created;

    public override int MaxBufferSize => Shared.MaxBufferSize;

    public override IMemoryOwner<byte> Rent(int minBufferSize = -1)
    {
        if (minBufferSize > BlockBytes) return Shared.Rent(minBufferSize);
        if (free.TryDequeue(out byte[]? content)) return new Block(this, content);
        if (Volatile.Read(ref created) >= MaxBlocks) return Shared.Rent(minBufferSize);
        Interlocked.Increment(ref created);

        // The collector never copies a pinned block, so its unused pages stay untouched.
        return new Block(this, GC.AllocateUninitializedArray<byte>(BlockBytes, pinned: true));
    }

    public MemoryPool<byte> Create(MemoryPoolOptions? options = null) => this;

    protected override void Dispose(bool disposing) { }

    private sealed class Block(LargeBlocks pool, byte[]? content) : IMemoryOwner<byte>
    {
        public Memory<byte> Memory => content;

        public void Dispose()
        {
            if (Interlocked.Exchange(ref content, null) is { } returned) pool.free.Enqueue(returned);
        }
    }
}
