using Skein.Core.Numerics;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Cumulative CRC-32C checksums of a stored tensor slice: checksum i covers the bytes from the slice's start to the end of block i. Any two
/// checksums verify the blocks between them, so a rank that needs only a range of a slice reads and verifies little more than that range.
/// The last checksum is that of the full slice.
/// </summary>
/// <remarks>
/// In a job of more than 32 ranks, two kinds of slices store only their last checksum, and are read in full: a rank's copy of per-rank
/// state, and a slice of less than 1/32 of its tensor.
/// </remarks>
internal static class BlockChecksums
{
    public const int MaxBlocks = 32;

    private const long BlockAlignment = 16 << 10;

    /// <summary>Returns the size of each block but the last, in a slice of the given size.</summary>
    public static long BlockBytes(long bytes) => (((bytes - 1) / (MaxBlocks * BlockAlignment)) + 1) * BlockAlignment;

    /// <summary>Returns the number of blocks in a slice of the given size, 1 or more.</summary>
    public static int Count(long bytes) => (int)((bytes - 1) / BlockBytes(bytes)) + 1;

    /// <summary>Computes the checksums of a slice in memory.</summary>
    public static unsafe uint[] Compute(byte* memory, long bytes)
    {
        var checksums = new uint[Count(bytes)];
        long blockBytes = BlockBytes(bytes);
        for (int block = 0; block < checksums.Length; block++)
        {
            long start = block * blockBytes;
            checksums[block] = Crc32C.Of(memory + start, Math.Min(blockBytes, bytes - start), block == 0 ? 0 : checksums[block - 1]);
        }

        return checksums;
    }
}
