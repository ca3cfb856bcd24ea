using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Platform;

namespace Skein.Data.Tables.Shares;

/// <summary>
/// Holds parsed batches in a file of the cache's folder, which is deleted as soon as it is open, so that a kill leaves nothing. The ranks
/// of a machine take at most a quarter of the free space, and no more than the cache's limit. Thread-safe.
/// </summary>
internal sealed class SpillFile(int localRanks)
{
    private const int SegmentBytes = 16;

    private readonly Lock writing = new();
    private SafeFileHandle? file;
    private long length, limit;

    /// <summary>Whether a batch could not be written, after which no more are.</summary>
    public bool IsFull { get; private set; }

    /// <summary>Opens a new file in the cache's folder, which is gone once it is closed or the process ends.</summary>
    public static SafeFileHandle CreateUnnamed()
    {
        string folder = DataCache.Default.Folder;
        SystemFiles.Current.CreatePrivateDirectory(folder);
        string path = Path.Join(folder, Path.GetRandomFileName());
        SafeFileHandle created = File.OpenHandle(path, FileMode.CreateNew, FileAccess.ReadWrite, FileShare.Delete);
        File.Delete(path);
        return created;
    }

    /// <summary>Writes a batch of typed or packed cells, and returns its offset, or null if there is no room.</summary>
    public long? TryWrite(RawBatch batch)
    {
        lock (writing)
        {
            // This format has no room for the text of uint64 lists, so later passes read their files again.
            IsFull |= Array.Exists(batch.Columns, static cells => cells.Typed is { Kind: ColumnKind.Vector, Digits: not null });
            if (IsFull) return null;
            ReadOnlyMemory<byte>[] parts = [BytesOf<long>(batch.Places.Numbers), .. batch.Columns.Select(BytesOf)];
            var segments = new Segment[parts.Length];
            long start = length;
            length += SegmentBytes * parts.Length;
            for (int at = 0; at < parts.Length; length += parts[at++].Length)
            {
                segments[at] = new(length, parts[at].Length, batch.Columns.ElementAtOrDefault(at - 1)?.Typed?.Kind ?? ColumnKind.Text);
            }

            try
            {
                file ??= Create();
                if (!(IsFull = length > limit)) RandomAccess.Write(file, [BytesOf<Segment>(segments), .. parts], start);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException)
            {
                IsFull = true;
            }

            return IsFull ? null : start;
        }
    }

    public long[] ReadLines(long batch) => Read<long>(SegmentAt(batch, 0));

    /// <summary>Reads a column of a batch, with the parser or time zone of <paramref name="notation"/>.</summary>
    public Cells ReadCells(long batch, int column, Cells notation)
    {
        Segment segment = SegmentAt(batch, column + 1);
        if (segment.Kind == ColumnKind.Text) return new PackedCells(Read<byte>(segment)).ToCells(notation.Numbers);
        Array values = segment.Kind switch
        {
            ColumnKind.WholeNumber => Array.ConvertAll(Read<Int128>(segment), static value => value > long.MaxValue ? null : (long?)value),
            ColumnKind.Vector => VectorsOf(Read<double>(segment)),
            _ => Read<double>(segment),
        };
        return notation with { Typed = new("", segment.Kind, values) };
    }

    public void Close() => file?.Dispose();

    private static byte[] BytesOf<T>(ReadOnlySpan<T> values) where T : unmanaged => MemoryMarshal.AsBytes(values).ToArray();

    // Each vector follows its length, which is -1 if it is missing.
    private static byte[] BytesOf(Cells cells) => cells.Typed?.Kind switch
    {
        null => cells.Packed!.Bytes,
        ColumnKind.WholeNumber => BytesOf<Int128>([.. cells.Typed.Integers.ToArray().Select(static value => value ?? Int128.MaxValue)]),
        ColumnKind.Vector =>
            BytesOf<double>([.. cells.Typed.Vectors.ToArray().SelectMany(static list => (double[])[list?.Length ?? -1, .. list ?? []])]),
        _ => BytesOf(cells.Typed.Numbers),
    };

    private static double[]?[] VectorsOf(ReadOnlySpan<double> flat)
    {
        List<double[]?> vectors = [];
        for (; !flat.IsEmpty; flat = flat[(1 + Math.Max(0, (int)flat[0]))..])
        {
            vectors.Add(flat[0] < 0 ? null : flat.Slice(1, (int)flat[0]).ToArray());
        }

        return [.. vectors];
    }

    private SafeFileHandle Create()
    {
        DataCache cache = DataCache.Default;
        SystemFiles.Current.CreatePrivateDirectory(cache.Folder);
        limit = Math.Min(cache.Limit ?? long.MaxValue, SystemFiles.Current.FreeBytes(cache.Folder) / 4) / localRanks;
        return CreateUnnamed();
    }

    private Segment SegmentAt(long batch, int index) => Read<Segment>(new(batch + (SegmentBytes * index), SegmentBytes, default))[0];

    private unsafe T[] Read<T>(Segment segment) where T : unmanaged
    {
        T[] values = GC.AllocateUninitializedArray<T>(segment.Length / sizeof(T));
        return RandomAccess.Read(file!, MemoryMarshal.AsBytes(values.AsSpan()), segment.Offset) == segment.Length
            ? values
            : throw new IOException($"a temporary file in {DataCache.Default.Folder} is truncated: check the disk");
    }

    private readonly record struct Segment(long Offset, int Length, ColumnKind Kind);
}
