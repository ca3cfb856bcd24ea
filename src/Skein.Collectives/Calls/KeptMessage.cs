using System.Buffers;

namespace Skein.Collectives.Calls;

/// <summary>
/// The bytes of a message that arrives before its receive. They lie in blocks that are rented as they arrive, so the message may be longer
/// than an array, and a length from the wire allocates at most one block.
/// </summary>
internal sealed unsafe class KeptMessage(nint length)
{
    /// <summary>A multiple of every transport's piece, so that a piece is received whole.</summary>
    public const int BlockBytes = 16 << 20;

    // Pooled: large arrays that live for a moment would start garbage collections in the middle of other threads' native calls.
    private readonly List<byte[]> blocks = [];

    public static KeptMessage CopyOf(byte* source, nint length)
    {
        var copy = new KeptMessage(length);
        for (nint start = 0; start < length; start += BlockBytes)
        {
            Span<byte> block = copy.Slice(start, BlockBytes);
            new ReadOnlySpan<byte>(source + start, block.Length).CopyTo(block);
        }

        return copy;
    }

    /// <summary>Returns up to <paramref name="max"/> bytes, within one block. The bytes before them must have been written.</summary>
    public Span<byte> Slice(nint start, int max)
    {
        int index = (int)(start / BlockBytes);
        int offset = (int)(start % BlockBytes);
        int left = (int)Math.Min(BlockBytes - offset, length - start);
        if (index == blocks.Count) blocks.Add(ArrayPool<byte>.Shared.Rent(left));
        return blocks[index].AsSpan(offset, Math.Min(max, left));
    }

    /// <summary>Copies the whole message, and returns its blocks to the pool.</summary>
    public void MoveTo(byte* target)
    {
        for (nint start = 0; start < length; start += BlockBytes)
        {
            Span<byte> block = Slice(start, BlockBytes);
            block.CopyTo(new Span<byte>(target + start, block.Length));
        }

        foreach (byte[] block in blocks) ArrayPool<byte>.Shared.Return(block);
        blocks.Clear();
    }
}
