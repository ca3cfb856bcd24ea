using Apache.Arrow;
using Apache.Arrow.Compression;
using Apache.Arrow.Ipc;
using Apache.Arrow.Memory;
using Apache.Arrow.Types;

namespace Skein.Data;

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
        Kinds = [.. fields.Select(at => ArrowColumns.KindOf(all[at].DataType))];
        NestedColumns = [.. Names.Where((_, at) => all[fields[at]].DataType is NestedType)];
        Zones = [.. fields.Select(at => ArrowColumns.ZoneOf(all[at].DataType))];
    }

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part)
    {
        using ArrowStreamReader reader = Open();
        bool isOneBatch = !isStream && part is not null;
        long row = isOneBatch ? part!.Value.Line : 1;
        for (long index = isOneBatch ? part!.Value.Position : 0; ; index++)
        {
            string place = $", from row {row},";
            // Arrow has no synchronous call for a batch by index.
            RecordBatch? batch = Guard(
                Format, () => isOneBatch
                    ? ((ArrowFileReader)reader).ReadRecordBatchAsync((int)index).AsTask().Result
                    : reader.ReadNextRecordBatch(), place);
            if (batch is null) break;
            // A slice of a list or dictionary converts all of its elements, so those are converted once. The others expand batch by batch.
            IArrowArray[] arrays = System.Array.ConvertAll(columns, at => batch.Column(fields[at]));
            Column?[] whole =
                [.. arrays.Select((array, at) => array.Data.DataType is NestedType or DictionaryType ? Convert(at, array) : null)];
            for (int start = 0, most = RowsFor(columns.Length); start < batch.Length; start += most)
            {
                int count = Math.Min(most, batch.Length - start);
                Cells[] cells = [.. columns.Select((column, at) =>
                    CellsOf(column, whole[at]?.Slice(start, count) ?? Convert(at, ArrowArrayFactory.Slice(arrays[at], start, count))))];
                yield return new(cells, count, new(Name, "row", row + start), isStream ? default : new(0, index, row, 0));
            }

            row += batch.Length;
            if (isOneBatch) break;

            Column Convert(int at, IArrowArray array) => Guard(Format, () => ArrowColumns.ToColumn(Names[columns[at]], array), place);
        }
    }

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
