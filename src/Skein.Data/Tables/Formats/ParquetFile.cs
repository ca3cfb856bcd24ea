using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using ParquetSharp;
using ParquetSharp.Arrow;

namespace Skein.Data;

/// <summary>Parquet files, with page checksums verified. Each row group is a part.</summary>
internal sealed class ParquetFile : FileReader
{
    private const string Format = "a Parquet file";
    private const long MaxBatchBytes = 1L << 30, DictionaryBatchBytes = 64L << 20;
    private readonly DataFile file;
    private readonly List<TablePart> parts = [];
    private readonly int[][] leaves;
    private readonly int batchRows = BatchRows;
    private readonly ParquetDictionaries dictionaries;

    public ParquetFile(DataFile file, TableOptions options) : base(file.Name, options, file.Folder)
    {
        this.file = file;
        dictionaries = new(file, static (stream, leaf) => Open(stream, 1, leaf));
        using Stream stream = file.Open();
        using ParquetSharp.Arrow.FileReader reader = Guard(Format, () => Open(stream, batchRows));
        using ParquetFileReader parquet = reader.ParquetReader;
        IReadOnlyList<Field> all = Guard(Format, () => reader.Schema.FieldsList);
        int leafCount = parquet.FileMetaData.NumColumns, next = 0;
        // Columns are selected by their leaves, of which a struct or map has several.
        int[][] leavesOfAll = [.. all.Select(field => LeavesOf(field).Select(_ => next++).ToArray())];
        int[] kept;
        (kept, Names, IndexColumn, Notices) = ArrowColumns.ColumnsOf(all, Name);
        leaves = [.. kept.Select(at => leavesOfAll[at])];
        Kinds = [.. kept.Select(at => ArrowColumns.KindOf(all[at].DataType))];
        NestedColumns = [.. Names.Where((_, at) => all[kept[at]].DataType is NestedType)];
        Zones = [.. kept.Select(at => ArrowColumns.ZoneOf(all[at].DataType))];
        long first = 1;
        for (int group = 0; group < parquet.FileMetaData.NumRowGroups; group++)
        {
            using RowGroupReader rows = parquet.RowGroup(group);
            long count = rows.MetaData.NumRows, bytes = rows.MetaData.TotalByteSize;
            if (count < 0 || bytes / Math.Max(1, count) > Csv.TextBlocks.MaxRowBytes
                || (bytes > MaxBatchBytes && bytes / 1000 > file.Length))
            {
                throw new InvalidDataException(
                    $"{Name}, row {first}: {count} rows expand to {bytes} bytes; the limits are "
                    + $"{Csv.TextBlocks.MaxRowBytes} bytes a row and "
                    + "1,000 times the file's size");
            }

            if (count == 0) continue;
            batchRows = (int)Math.Clamp((32L << 20) / ((bytes / count) + 1), 1, Math.Min(batchRows, RowsFor(leafCount)));
            parts.Add(new(0, group, first, count));
            first += count;
        }
    }

    public override IReadOnlyList<TablePart> KnownParts => parts;

    public override IEnumerable<RawBatch> Read(int[] columns, TablePart? part) =>
        Options.Prefetches ? Decode(columns, part).Prefetch() : Decode(columns, part);

    private IEnumerable<RawBatch> Decode(int[] columns, TablePart? part)
    {
        using Stream stream = file.Open();
        using ParquetSharp.Arrow.FileReader reader = Guard(Format, () => Open(stream, batchRows));
        foreach (TablePart group in parts.Where(group => part is null || group.Position == part.Value.Position))
        {
            int rows = BatchRowsOf(reader, group, columns);
            using ParquetSharp.Arrow.FileReader? smaller = rows < batchRows ? Guard(Format, () => Open(stream, rows)) : null;
            using IArrowArrayStream batches = Guard(Format, () => Select(smaller ?? reader, group, columns));
            long characters = 0;
            for (long row = group.Line; row < group.Line + group.Rows;)
            {
                RawBatch batch;
                try
                {
                    batch = Guard(Format, () => Next(batches, columns, group, row));
                }
                catch (InvalidDataException error)
                {
                    int damaged = columns.FirstOrDefault(column => IsDamaged(smaller ?? reader, group, column), -1);
                    string place = $", rows {row} to {group.Line + group.Rows - 1}{(damaged < 0 ? "" : $", column '{Names[damaged]}'")}";
                    string cause = (error.InnerException ?? error).GetBaseException().Message.Split('\n')[0];
                    throw new InvalidDataException($"{Name}{place} cannot be read: {cause}", error);
                }

                if (smaller is not null && (characters += CharactersOf(batch)) > Math.Max(MaxBatchBytes, 1000 * file.Length))
                {
                    throw new InvalidDataException(
                        $"{Name}, row {row}: long repeated cells expand to over 1,000 times the file's size, which is the limit; shorten "
                        + "them, or leave their column out (--ignore)");
                }

                row += batch.Count;
                yield return batch;
            }
        }
    }

    private static IEnumerable<Field> LeavesOf(Field field) =>
        field.DataType is Apache.Arrow.Types.NestedType nested ? nested.Fields.SelectMany(LeavesOf) : [field];

    private static long CharactersOf(RawBatch batch) => batch.Columns.Where(static cells => cells.Typed is null)
        .Sum(cells => Enumerable.Range(0, batch.Count).Sum(row => (long)cells.TextOf(row).Length));

    /// <summary>Returns a batch size that fits into memory even if every row repeats the longest dictionary entries.</summary>
    private int BatchRowsOf(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns)
    {
        long rowBytes = 1;
        foreach ((int column, int leaf) in columns.DefaultIfEmpty().SelectMany(column => leaves[column].Select(leaf => (column, leaf))))
        {
            string place = $", rows {group.Line} to {group.Line + group.Rows - 1}, column '{Names[column]}'";
            (long longest, long perRow) = Guard(Format, () => dictionaries.Measure(reader, (int)group.Position, leaf), $"{place},");
            if (longest > Csv.TextBlocks.MaxRowBytes)
            {
                throw new InvalidDataException(
                    $"{Name}{place}: a cell of {longest} bytes is above the limit of {Csv.TextBlocks.MaxRowBytes}; shorten it, or leave "
                    + "the column out (--ignore)");
            }

            rowBytes += longest * perRow;
        }

        return (int)Math.Clamp(DictionaryBatchBytes / rowBytes, 1, batchRows);
    }

    private IArrowArrayStream Select(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns) =>
        reader.GetRecordBatchReader([(int)group.Position], [.. columns.DefaultIfEmpty().SelectMany(column => leaves[column])]);

    private RawBatch Next(IArrowArrayStream batches, int[] columns, TablePart group, long row)
    {
        // The native reader is synchronous.
        using RecordBatch batch = batches.ReadNextRecordBatchAsync().AsTask().Result ?? throw new EndOfStreamException("rows are missing");
        Cells[] cells = [.. columns.Select((column, at) => CellsOf(column, ArrowColumns.ToColumn(Names[column], batch.Column(at))))];
        return new(cells, batch.Length, new(Name, "row", row), group);
    }

    private bool IsDamaged(ParquetSharp.Arrow.FileReader reader, TablePart group, int column)
    {
        try
        {
            using IArrowArrayStream batches = Guard(Format, () => Select(reader, group, [column]));
            for (long row = 0; row < group.Rows;) row += Guard(Format, () => Next(batches, [column], group, row)).Count;
            return false;
        }
        catch (InvalidDataException)
        {
            return true;
        }
    }

    private static ParquetSharp.Arrow.FileReader Open(Stream stream, int batchRows, int? dictionaryLeaf = null)
    {
        using var properties = ReaderProperties.GetDefaultReaderProperties();
        properties.EnablePageChecksumVerification();
        // Otherwise each column of a row group is loaded whole.
        properties.EnableBufferedStream();
        properties.BufferSize = 128 << 10;
        using var arrow = ArrowReaderProperties.GetDefault();
        (arrow.BatchSize, arrow.PreBuffer, arrow.UseThreads) = (batchRows, false, false);
        if (dictionaryLeaf is { } leaf) arrow.SetReadDictionary(leaf, true);
        // In nanoseconds, Spark's timestamps after the year 2262 would overflow.
        arrow.CoerceInt96TimestampUnit = Apache.Arrow.Types.TimeUnit.Microsecond;
        return new(stream, properties, arrow, leaveOpen: true);
    }
}
