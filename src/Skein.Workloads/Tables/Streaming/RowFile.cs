using System.Runtime.InteropServices;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data;
using Skein.Data.Preprocessing;

namespace Skein.Workloads.Tables;

/// <summary>
/// A table's encoded rows in the <see cref="DataCache"/>: the training, validation and test rows as float32 features followed by the label,
/// then their <see cref="RowKeys"/>, a JSON footer and its length. Fixed-size rows give every format random access. It needs no version,
/// because the cache key names the build that wrote it.
/// </summary>
internal sealed class RowFile
{
    private const int BufferBytes = 1 << 20;

    // Dirty pages count against a memory limit, and cannot be reclaimed until they are on disk.
    private const long FlushBytes = 32 << 20;

    private readonly FileStream file;
    private readonly Footer footer;

    private RowFile(FileStream file, Footer footer) =>
        (this.file, this.footer, Preprocessor) = (file, footer, TablePreprocessor.FromJson(footer.Preprocessing));

    public TablePreprocessor Preprocessor { get; }

    /// <summary>The number of rows of each split.</summary>
    public int[] Counts => footer.Counts;

    /// <summary>The table's <see cref="DataReport"/>.</summary>
    public DataReport Report => new(footer.Lines, footer.Notices);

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

    /// <summary>Encodes a table into a new entry.</summary>
    /// <param name="cache">The cache.</param>
    /// <param name="key">The entry's key.</param>
    /// <param name="table">The table.</param>
    /// <param name="verify">Called before the entry appears; throws if the table has changed.</param>
    /// <exception cref="IOException">The cache has no room.</exception>
    public static RowFile Write(DataCache cache, string key, PreparedTable table, Action verify)
    {
        int[] counts = TableDatasets.CountsOf(table);
        int width = table.Preprocessor.Width;
        return Open(cache.Add(key, OffsetOf(counts, counts.Length, width), file =>
        {
            SplitWriter[] writers = [.. counts.Select((_, split) => new SplitWriter(file, OffsetOf(counts, split, width), width))];
            uint checksum = TableDatasets.Encode(table, [.. writers.Select(static writer => (RowSink)writer.Add)], CancellationToken.None);
            foreach (SplitWriter writer in writers) writer.Flush();
            verify();
            List<long> keys = [file.Position = OffsetOf(counts, counts.Length, width)];
            foreach (RowRole role in (RowRole[])[RowRole.Training, RowRole.Validation, RowRole.Test])
            {
                table.Keys.Of(role).Write(file);
                keys.Add(file.Position);
            }

            var report = DataReport.Of(table);
            var footer = new Footer(table.Preprocessor.ToJson(), counts, checksum, report.Lines, report.Notices, [.. keys]);
            byte[] json = JsonSerializer.SerializeToUtf8Bytes(footer);
            file.Write(json);
            file.Write(BitConverter.GetBytes(json.Length));
        }));
    }

    /// <summary>Returns the rows of one split.</summary>
    public StreamedRows Split(int split) =>
        new(file, OffsetOf(Counts, split, Preprocessor.Width), Counts[split], Preprocessor.Width, Preprocessor.Target.IsClassification)
        {
            Checksum = footer.Checksum,
        };

    /// <summary>Reads the keys of a split. Thread-safe.</summary>
    public RowKeys ReadKeys(RowRole role)
    {
        lock (footer)
        {
            file.Position = footer.KeyOffsets[(int)role];
            return RowKeys.Read(file);
        }
    }

    /// <summary>Passes the rows of each split to its sink, and returns the table's checksum.</summary>
    public uint CopyTo(RowSink[] sinks, CancellationToken cancellationToken)
    {
        for (int split = 0; split < sinks.Length; split++) Split(split).CopyTo(sinks[split], cancellationToken);
        return footer.Checksum;
    }

    /// <summary>Removes the entry from the cache. Its rows stay readable, and take disk space, until this object is collected.</summary>
    public void Unlink() => File.Delete(file.Name);

    private static long OffsetOf(int[] counts, int split, int width) => counts.Take(split).Sum(static rows => (long)rows) * RowBytes(width);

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
        var opened = new RowFile(file, JsonSerializer.Deserialize<Footer>(json) ?? throw damaged);
        return opened.footer.KeyOffsets is [var first, _, _, var end] && end == start
            && first == OffsetOf(opened.Counts, opened.Counts.Length, opened.Preprocessor.Width) ? opened : throw damaged;
    }

    private sealed record Footer(
        JsonObject Preprocessing, int[] Counts, uint Checksum, string[] Lines, Notice[] Notices, long[] KeyOffsets);

    private sealed class SplitWriter(FileStream file, long position, int width)
    {
        private readonly float[] buffer = new float[Math.Max(1, BufferBytes / RowBytes(width)) * (width + 1)];
        private int used;

        public void Add(ReadOnlySpan<float> features, float label)
        {
            features.CopyTo(buffer.AsSpan(used));
            buffer[used + width] = label;
            if ((used += width + 1) == buffer.Length) Flush();
        }

        public void Flush()
        {
            long start = file.Position = position;
            file.Write(MemoryMarshal.AsBytes(buffer.AsSpan(0, used)));
            (position, used) = (file.Position, 0);
            if (position / FlushBytes > start / FlushBytes) file.Flush(flushToDisk: true);
        }
    }
}
