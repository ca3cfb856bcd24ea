using System.Buffers;
using Microsoft.AspNetCore.Connections;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>
/// Memory for what comes over connections, in blocks of 64 KiB: with the web server's own, of 4 KiB, an update of a megabyte takes 256
/// calls of the system, and as many pieces to put together. Thread-safe.
/// </summary>
/// <remarks>Even an idle connection holds several blocks, so a fleet's thousands get small ones once 64 MiB are in use.</remarks>
internal sealed class LargeBlocks : MemoryPool<byte>, IMemoryPoolFactory<byte>
{
    private const int BlockBytes = 64 << 10, MostBlocks = 1024;

    private int rented;

    public override int MaxBufferSize => Shared.MaxBufferSize;

    public override IMemoryOwner<byte> Rent(int minBufferSize = -1)
    {
        if (Volatile.Read(ref rented) >= MostBlocks) return Shared.Rent(minBufferSize);
        Interlocked.Increment(ref rented);
        return new Block(this, ArrayPool<byte>.Shared.Rent(Math.Max(minBufferSize, BlockBytes)));
    }

    public MemoryPool<byte> Create(MemoryPoolOptions? options = null) => this;

    protected override void Dispose(bool disposing) { }

    private sealed class Block(LargeBlocks pool, byte[]? content) : IMemoryOwner<byte>
    {
        public Memory<byte> Memory => content;

        public void Dispose()
        {
            if (Interlocked.Exchange(ref content, null) is not { } returned) return;
            ArrayPool<byte>.Shared.Return(returned);
            Interlocked.Decrement(ref pool.rented);
        }
    }
}
