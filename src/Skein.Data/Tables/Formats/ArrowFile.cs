using Apache.Arrow;
using Apache.Arrow.Compression;
using Apache.Arrow.Ipc;
using Apache.Arrow.Memory;
using Apache.Arrow.Types;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>Arrow IPC files (Feather 2), in which each record batch is a part, and Arrow IPC streams.</summary>
internal sealed class ArrowFile : FileReader
{
    private const string Format = "an Arrow file";
    private readonly DataFile file;
    private readonly bool isStream;
    private readonly int[] fields;

    public ArrowFile(DataFile file, TableOptions options, bool isStream) : base(file.Name, options, file.Folder)
    {
        (this.file, this.isStream) = (file, isStream);
        using (Stream stream = file.Open())
        {
            // Without its end mark, a stream that was cut between two batches would look complete.
            var edge = new byte[8];
            stream.ReadAtLeast(edge, edge.Length, throwOnEndOfStream: false);
            bool fits = !isStream || BitConverter.ToUInt32(edge, 4) < file.Length;
            stream.Position = Math.Max(0, file.Length - edge.Length);
            stream.ReadAtLeast(edge, edge.Length, throwOnEndOfStream: false);
            if (!fits || !(isStream ? edge is [255, 255, 255, 255, 0, 0, 0, 0] : edge.AsSpan().EndsWith("ARROW1"u8)))
            {
                throw new InvalidDataException($"{Name} is truncated or not {Format}: its end mark is missing; write or copy it again");
            }
        }

        using ArrowStreamReader reader = Open();
        IReadOnlyList<Field> all = Guard(Format, () => reader.Schema.FieldsList);
        (fields, Names, IndexColumn, Notices) = ArrowColumns.ColumnsOf(all, Name);
        DropsIndex = fields.Length < all.Count;
        Kinds = [.. fields.Select(at => ArrowColumns.KindOf(all[at].DataType))];
        NestedColumns = [.. Names.Where((_, at) => all[fields[at]].DataType is NestedType)];
        Types = [.. fields.Select(at => StoredType.Of(all[at].DataType))];
        SourceTypes = [.. fields.Select(at => all[at].DataType)];
        Zones = [.. fields.Select(at => ArrowColumns.ZoneOf(all[at].DataType))];
    }

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        using ArrowStreamReader reader = Open();
        long row = isStream ? 1 : range.Line;
        for (long index = range.Position; row < range.End && ReadBatch(reader, index, row) is { } batch; index++)
        {
            // A slice of a list or dictionary converts all of its elements, so those are converted once. The others expand batch by batch.
            IArrowArray[] arrays = System.Array.ConvertAll(columns, at => batch.Column(fields[at]));
            Column?[] whole =
                [.. arrays.Select((array, at) => array.Data.DataType is NestedType or DictionaryType ? Convert(at, array) : null)];
            int max = RowsFor(Names.Count);
            for ((int start, int end) = range.Within(row, batch.Length); start < end; start += max)
            {
                int count = Math.Min(max, end - start);
                Cells[] cells = [.. columns.Select((column, at) => whole[at] is { } converted
                    ? CellsOf(column, converted.Slice(start, count))
                    : ToCells(at, ArrowArrayFactory.Slice(arrays[at], start, count)))];
                if (Options.KeepsSource) cells = [.. cells.Zip(arrays, (own, array) => own with { Source = new(array.Data, start) })];
                yield return new(cells, count, new(Name, "row", row + start), isStream ? default : new(0, index, row, 0));
            }

            row += batch.Length;
            if (range.IsPart && !isStream) break;

            Cells ToCells(int at, IArrowArray array) =>
                CellsOf(columns[at], Convert(at, array)) with { Exact = Options.KeepsExactTimes ? ExactTimes.Spell(array) : null };

            Column Convert(int at, IArrowArray array) =>
                Guard(Format, () => ArrowColumns.ToColumn(Names[columns[at]], array), $", from row {row},");
        }
    }

    public override FileSurvey Survey(ByteRange bytes, RowRange? start)
    {
        if (isStream || bytes.IsLast) return base.Survey(bytes, start);
        using ArrowStreamReader reader = Open();
        int batches = CountBatches(reader);
        (long index, long last) = bytes.Scale(batches);
        long rows = 0;
        for (; index < last; index++) rows += RowsOfBatch();
        long rest = (long)((Int128)batches * bytes.To % bytes.Length);
        return new(rows + (rest == 0 ? 0 : (bytes with { To = rest }).Scale(RowsOfBatch()).To), last, rows);

        int RowsOfBatch() => ReadBatch(reader, index, (start?.Line ?? 1) + rows)!.Length;
    }

    // Arrow has no synchronous calls for a file's footer.
    private int CountBatches(ArrowStreamReader reader) =>
        Guard(Format, () => ((ArrowFileReader)reader).RecordBatchCountAsync().AsTask().Result);

    private RecordBatch? ReadBatch(ArrowStreamReader reader, long index, long row) => Guard(
        Format, () => isStream ? reader.ReadNextRecordBatch()
            : index < CountBatches(reader) ? ((ArrowFileReader)reader).ReadRecordBatchAsync((int)index).AsTask().Result
            : null, $", from row {row},");

    private ArrowStreamReader Open()
    {
        var allocator = new LimitedAllocator(Math.Max(256 << 20, file.Length * 1000));
        return isStream
            ? new ArrowStreamReader(file.Open(), allocator, new CompressionCodecFactory(), leaveOpen: false)
            : new ArrowFileReader(file.Open(), allocator, new CompressionCodecFactory(), leaveOpen: false);
    }

    // Batches share their dictionaries, so none can be disposed; managed memory leaves them to the garbage collector.
    private sealed class LimitedAllocator(long limit) : MemoryAllocator
    {
        protected override System.Buffers.IMemoryOwner<byte> AllocateInternal(int length, out int bytesAllocated) => length <= limit
            ? new ManagedBuffer(new byte[bytesAllocated = length])
            : throw new InvalidDataException($"a buffer of {length} bytes is above the limit of 1,000 times the file's size");
    }

    private sealed record ManagedBuffer(Memory<byte> Memory) : System.Buffers.IMemoryOwner<byte>
    {
        public void Dispose() { }
    }
}
