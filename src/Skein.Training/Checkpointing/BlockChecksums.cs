namespace Skein.Training.Checkpointing;

/// <summary>
/// The checksums of a slice from its first byte to the end of each of its blocks. The last is that of the whole, and any two verify the
/// blocks between them: so a rank that needs a part of a slice reads little more than that, and believes none of it unchecked.
/// </summary>
/// <remarks>
/// Above 32 ranks, per-rank copies and slices of less than 1/32 of their tensor have one checksum, and are read whole.
/// </remarks>
internal static class BlockChecksums
{
    public const int MaxBlocks = 32;

    private const long BlockAlignment = 16 << 10;

    /// <summary>The length of each block but the last, in a slice of so many bytes.</summary>
    public static long BlockBytes(long bytes) => (((bytes - 1) / (MaxBlocks * BlockAlignment)) + 1) * BlockAlignment;

    /// <summary>The number of blocks, 1 or more.</summary>
    public static int Count(long bytes) => (int)((bytes - 1) / BlockBytes(bytes)) + 1;

    /// <summary>Returns those of a slice in memory.</summary>
    public static unsafe uint[] Compute(byte* memory, long bytes)
    {
        var checksums = new uint[Count(bytes)];
        long block = BlockBytes(bytes);
        uint checksum = 0;
        for (int i = 0; i < checksums.Length; i++) checksums[i] = checksum = Crc32C.Of(memory + (i * block), Math.Min(block, bytes - (i * block)), checksum);
        return checksums;
    }
}
