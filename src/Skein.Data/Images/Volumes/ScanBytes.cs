namespace Skein.Data.Images.Volumes;

/// <summary>Reads a scan's file forwards, also through decompression. No length from a header allocates before it is checked.</summary>
/// <param name="stream">The content.</param>
/// <param name="fileBytes">The length of the file, which bounds that of its decompressed content.</param>
internal sealed class ScanBytes(Stream stream, long fileBytes)
{
    /// <summary>The most bytes of one scan's voxels.</summary>
    public const int MaxBytes = 2000 << 20;

    public const int MaxHeaderBytes = 64 << 20;

    private const int MaxDeflation = 1032, SkippedAtOnce = 4096;

    // A slice passes through pooled buffers of floats and of RGBA pixels.
    private const int WorkingBytesPerPixel = 24;

    /// <summary>The bytes that have been read or skipped.</summary>
    public long Position { get; private set; }

    private long MaxRemaining => stream.CanSeek ? fileBytes - stream.Position : (fileBytes * MaxDeflation) - Position;

    public static InvalidDataException Truncated() => new("the file is truncated");

    /// <summary>Returns the bytes of a volume.</summary>
    /// <exception cref="InvalidDataException">It is empty, exceeds a limit, or does not fit into memory.</exception>
    public static int CheckSize((int Slices, int Height, int Width) size, int voxelBytes)
    {
        string voxels = $"{size.Width}×{size.Height}×{size.Slices} voxels";
        if (size is not ( > 0, > 0, > 0)) throw new InvalidDataException($"its header is damaged: it has {voxels}");
        double pixels = (double)size.Height * size.Width;
        double bytes = pixels * size.Slices * voxelBytes;
        if (pixels > ImageDecoder.MaxPixels || bytes > MaxBytes)
        {
            throw new InvalidDataException(
                $"it has {voxels}, and the limits are {ImageDecoder.MaxPixels} pixels in a slice and {MaxBytes >> 20} MiB in all");
        }

        long needed = (long)(bytes + (pixels * WorkingBytesPerPixel));
        long memory = GC.GetGCMemoryInfo().TotalAvailableMemoryBytes;
        if (needed <= memory / 2) return (int)bytes;
        throw new InvalidDataException($"its {voxels} need {needed >> 20} MiB, over half of this process's {memory >> 20} MiB of memory");
    }

    /// <summary>Reverses the bytes of each number.</summary>
    public static void SwapBytes(Span<byte> numbers, int size)
    {
        for (int at = 0; size > 1 && at + size <= numbers.Length; at += size) numbers.Slice(at, size).Reverse();
    }

    /// <summary>Fills a buffer; returns false if the content has ended before it.</summary>
    public bool TryFill(Span<byte> buffer)
    {
        int count;
        try
        {
            count = stream.ReadAtLeast(buffer, buffer.Length, throwOnEndOfStream: false);
        }
        catch (InvalidDataException error) when (!stream.CanSeek)
        {
            throw new InvalidDataException("its compressed data is damaged", error);
        }

        Position += count;
        if (count > 0 && count < buffer.Length) throw Truncated();
        return count == buffer.Length;
    }

    public void Fill(Span<byte> buffer)
    {
        if (!TryFill(buffer)) throw Truncated();
    }

    public byte[] Read(int length)
    {
        if (length > MaxRemaining) throw Truncated();
        byte[] bytes = GC.AllocateUninitializedArray<byte>(length);
        Fill(bytes);
        return bytes;
    }

    public void Skip(long length)
    {
        if (length > MaxRemaining) throw Truncated();
        Span<byte> skipped = stackalloc byte[(int)Math.Min(length, SkippedAtOnce)];
        for (; length > 0; length -= skipped.Length) Fill(skipped[..(int)Math.Min(length, skipped.Length)]);
    }
}
