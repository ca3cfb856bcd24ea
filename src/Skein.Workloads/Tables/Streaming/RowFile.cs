using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Workloads.Tables.Recovery;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>
/// A rank's encoded rows in the <see cref="DataCache"/>: the training, validation and test rows in their
/// <see cref="RowFormat"/>, then their <see cref="RowKeys"/>, any <see cref="SpareKeys"/>, a JSON footer and its length. Fixed-size rows
/// give every format random access. It needs no version, because the cache key names the build that wrote it.
/// </summary>
internal sealed class RowFile
{
    // Dirty pages count against a memory limit, and cannot be reclaimed until they are on disk.
    private const long FlushBytes = 32 << 20;

    private readonly FileStream file;
    private readonly Footer footer;

    private RowFile(FileStream file, Footer footer)
    {
        (this.file, this.footer) = (file, footer);
        var keys = new SplitKeys(role => ReadKeys(footer.KeyOffsets[(int)role]));
        Source = footer.Summary.ToSource(footer.Summary.ReadPreprocessor(), keys, CopyTo);
    }

    public RowSource Source { get; }

    public uint Checksum => footer.Checksum;

    /// <summary>Returns the size by which rows are shuffled in blocks. It leaves out weights, so they do not change the order.</summary>
    public static int RowBytes(int width) => (width + 1) * sizeof(float);

    /// <summary>Opens the entry of a key; returns null if it is absent or damaged.</summary>
    public static RowFile? Find(DataCache cache, string key)
    {
        if (cache.Find(key) is not { } file) return null;
        try
        {
            return Open(file);
        }
        catch (Exception error) when (error is InvalidDataException or JsonException or IOException)
        {
            file.Dispose();
            return null;
        }
    }

    /// <summary>Encodes a table into a new entry. Of the ranks with the same cache and key, only one writes. Collective.</summary>
    /// <param name="cache">The cache.</param>
    /// <param name="key">The entry's key.</param>
    /// <param name="source">The rows.</param>
    /// <param name="streaming">Has the ranks.</param>
    /// <param name="isReserved">Whether the caller has reserved the key.</param>
    /// <param name="isKept">False removes the entry at once. Its rows stay readable until the result is collected.</param>
    /// <exception cref="IOException">The cache has no room.</exception>
    public static RowFile Write(DataCache cache, string key, RowSource source, TableStreaming streaming, bool isReserved, bool isKept)
    {
        ReadingGroup group = streaming.Group;
        SpareKeys[] spare = isKept && !group.HasLocalData ? KeptRows.FetchSpareKeys(source, streaming) : [];
        bool[] writers = group.Size == 1 ? [true] : Elect(cache, key, group);
        bool writes = writers[group.Rank], leads = group.Rank == Array.IndexOf(writers, true);
        // One rank goes first, or two jobs could each reserve a key that the other waits for.
        using IDisposable? first = group.Together(() => leads && !isReserved ? cache.Reserve(key) : null);
        using IDisposable? later = writes && !leads && !isReserved ? cache.Reserve(key) : null;
        // Another job may have finished the entry meanwhile, and be reading it.
        RowFile? file = writes ? Find(cache, key) : null;
        if (writes && file is null) file = Open(cache.Add(key, source.Bytes, stream => Fill(stream, source, spare)));
        else source.CopyTo(null, CancellationToken.None);
        group.Concat(true);
        file = group.Together(() => file ?? Find(cache, key)) ?? throw new IOException($"its new entry was deleted from {cache.Folder}");
        if (writes && !isKept) file.Delete();
        return file;
    }

    /// <summary>Returns this rank's rows of one split.</summary>
    public StreamedRows Split(int split) =>
        new(file, Source.OffsetOf(split), Source.Splits[split].Held, Source.Format) { Checksum = Checksum };

    public SpareKeys[] ReadSpareKeys() =>
        [.. footer.Spare.Select(place => new SpareKeys(place.Split, place.First, ReadKeys(place.Offset)))];

    public void Close() => file.Dispose();

    /// <summary>Removes the entry from the cache. Its rows stay readable until it is closed.</summary>
    public void Delete() => File.Delete(file.Name);

    // Only the folder itself can tell which ranks share it: containers may have the same host name and path, and hosts the same disk.
    private static bool[] Elect(DataCache cache, string key, ReadingGroup group)
    {
        string token = $"{key}\n{group.Concat(Guid.NewGuid())[0]}";
        string? created;
        using (cache.Reserve(token))
        {
            using FileStream? found = cache.Find(token), added = found is null ? cache.Add(token, 0, static _ => { }) : null;
            created = added?.Name;
        }

        bool[] writers = group.Concat(created is not null);
        if (created is not null) File.Delete(created);
        return writers;
    }

    private static void Fill(FileStream file, RowSource source, SpareKeys[] spare)
    {
        long dirty = 0;
        uint checksum = source.CopyTo(Store, CancellationToken.None);
        file.Position = source.Bytes;
        RowRole[] roles = [RowRole.Training, RowRole.Validation, RowRole.Test];
        List<long> keys = [.. roles.Select(role => Append(source.Keys.Of(role)))];
        SparePlace[] places = Array.ConvertAll(spare, copy => new SparePlace(copy.Split, copy.First, Append(copy.Keys)));
        keys.Add(file.Position);

        byte[] json = JsonSerializer.SerializeToUtf8Bytes(new Footer(RowSummary.Of(source), checksum, [.. keys], places));
        file.Write(json);
        file.Write(BitConverter.GetBytes(json.Length));

        long Append(RowKeys written)
        {
            long offset = file.Position;
            written.Write(file);
            return offset;
        }

        void Store(int split, int first, ReadOnlySpan<float> rows)
        {
            file.Position = source.OffsetOf(split) + ((long)first * source.Format.Bytes);
            file.Write(MemoryMarshal.AsBytes(rows));
            if ((dirty += rows.Length * sizeof(float)) < FlushBytes) return;
            file.Flush(flushToDisk: true);
            dirty = 0;
        }
    }

    private static RowFile Open(FileStream file)
    {
        var damaged = new InvalidDataException($"the cache file {file.Name} is damaged");
        var last = new byte[sizeof(int)];
        file.Seek(-last.Length, SeekOrigin.End);
        file.ReadExactly(last);
        int length = BitConverter.ToInt32(last);
        long start = file.Length - last.Length - length;
        if (length is <= 0 or > 1 << 28 || start < 0) throw damaged;
        var json = new byte[length];
        file.Position = start;
        file.ReadExactly(json);
        var opened = new RowFile(file, JsonSerializer.Deserialize<Footer>(json) is { Summary: not null } read ? read : throw damaged);
        return opened.footer.KeyOffsets is [var first, _, _, var end] && end == start && first == opened.Source.Bytes
            ? opened
            : throw damaged;
    }

    private RowKeys ReadKeys(long offset)
    {
        lock (footer)
        {
            file.Position = offset;
            return RowKeys.Read(file);
        }
    }

    private uint CopyTo(RowSink? sink, CancellationToken cancellationToken)
    {
        for (int split = 0; split < Source.Splits.Length; split++) Split(split).CopyTo(sink!, split, cancellationToken);
        return Checksum;
    }

    private sealed record Footer(RowSummary Summary, uint Checksum, long[] KeyOffsets, SparePlace[] Spare);

    private sealed record SparePlace(int Split, int First, long Offset);
}
