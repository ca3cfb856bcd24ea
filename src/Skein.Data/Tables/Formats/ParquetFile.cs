using System.Text;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using ParquetSharp;
using ParquetSharp.Arrow;
using Skein.Data.Storage.Lake;
using Skein.Data.Tables.Shares;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Tables.Formats;

/// <summary>Parquet files, with page checksums verified. Each row group is a part. Deleted rows keep their numbers.</summary>
internal sealed class ParquetFile : FileReader
{
    private const string Format = "a Parquet file";
    private const long MaxBatchBytes = 1L << 30, DictionaryBatchBytes = 64L << 20;

    // A batch of text exists several times over, at two bytes for each character.
    private const long UsualBatchBytes = 8L << 20;

    private readonly DataFile file;
    private readonly List<TablePart> parts = [];
    private readonly int[][] leaves;
    private readonly int batchRows = BatchRows;
    private readonly ParquetDictionaries dictionaries;
    private readonly DeltaField[]? declared;
    private readonly RoaringBitmap? deleted;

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
        if (file.Lake is null) (kept, Names, IndexColumn, Notices) = ArrowColumns.ColumnsOf(all, Name);
        else
        {
            (kept, declared) = file.Lake.Match(all, Name);
            Names = [.. declared.Select(static column => column.Name)];
        }

        DropsIndex = file.Lake is null && kept.Length < all.Count;
        leaves = [.. kept.Select(at => leavesOfAll[at])];
        NestedColumns = [.. Names.Where((_, at) => all[kept[at]].DataType is NestedType)];
        ProgramStrings = [.. Names.Where((_, at) => all[kept[at]].Metadata?.ContainsKey(ParquetOutput.StringKey) == true)];
        Types = [.. kept.Select(at => StoredType.Of(all[at].DataType))];
        SourceTypes = [.. kept.Select((at, column) => declared?[column].Members is null or [] ? all[at].DataType : null)];
        Zones = [.. kept.Select(at => ArrowColumns.ZoneOf(all[at].DataType))];
        long first = 1;
        for (int group = 0; group < parquet.FileMetaData.NumRowGroups; group++)
        {
            using RowGroupReader rows = parquet.RowGroup(group);
            long count = rows.MetaData.NumRows, bytes = rows.MetaData.TotalByteSize;
            if (count < 0 || bytes / Math.Max(1, count) > TextBlocks.MaxRowBytes
                || (bytes > MaxBatchBytes && bytes / 1000 > file.Length))
            {
                throw new InvalidDataException(
                    $"{Name}, row {first}: {count} rows expand to {bytes} bytes; the limits are "
                    + $"{TextBlocks.MaxRowBytes} bytes a row and "
                    + "1,000 times the file's size");
            }

            if (count == 0) continue;
            batchRows = (int)Math.Clamp(UsualBatchBytes / ((bytes / count) + 1), 1, Math.Min(batchRows, RowsFor(leafCount)));
            parts.Add(new(0, group, first, count));
            first += count;
        }

        KnownParts = parts;
        if (file.Lake?.Deleted is { } vector) (deleted, KnownParts) = vector.Load(Name, parts);

        // Writers choose an arbitrary type for a column without values, so it need not match that of other files.
        Kinds = [.. kept.Select((field, column) => all[field].DataType is not NestedType
            && parts.TrueForAll(group => IsAllNull(parquet, group, column)) ? null : ArrowColumns.KindOf(all[field].DataType))];
    }

    public override IReadOnlyList<TablePart> KnownParts { get; }

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range) =>
        Options.Prefetches && !Options.KeepsSource ? Decode(columns, range).Prefetch() : Decode(columns, range);

    // A rank whose rows start inside a row group decodes the group from its start.
    public override FileSurvey Survey(ByteRange bytes, RowRange? start)
    {
        (long from, long to) = bytes.Scale(parts.Sum(static part => part.Rows));
        return new(FileDivision.Snap(to, to - from, parts.Select(static part => part.Line - 1 + part.Rows).Prepend(0)));
    }

    private IEnumerable<RawBatch> Decode(int[] columns, RowRange range)
    {
        using Stream stream = file.Open();
        using ParquetSharp.Arrow.FileReader reader = Guard(Format, () => Open(stream, batchRows));
        foreach (TablePart group in parts.Where(group => range.IsPart
            ? group.Position == range.Position
            : group.Line < range.End && group.Line + group.Rows > range.First))
        {
            int rows = BatchRowsOf(reader, group, columns);
            bool mayExpand = rows < batchRows;
            if (Options.KeepsSource) rows = Math.Min(rows, CountRowsOfLists(reader, group, columns));
            int[] coded = Options.SharesStrings ? FindCodedLeaves(reader, group, columns) : [];
            bool isUsual = rows == batchRows && coded is [];
            using ParquetSharp.Arrow.FileReader? adapted = isUsual ? null : Guard(Format, () => Open(stream, rows, coded));
            using IArrowArrayStream batches = Guard(Format, () => Select(adapted ?? reader, group, columns));
            long characters = 0;
            for (long row = group.Line; row < Math.Min(range.End, group.Line + group.Rows);)
            {
                RawBatch batch;
                RecordBatch decoded;
                try
                {
                    (batch, decoded) = Guard(Format, () => Next(batches, columns, group, row, range));
                }
                catch (InvalidDataException error)
                {
                    int damaged = columns.FirstOrDefault(column => IsDamaged(adapted ?? reader, group, column), -1);
                    string place = $", rows {row} to {group.Line + group.Rows - 1}{(damaged < 0 ? "" : $", column '{Names[damaged]}'")}";
                    string cause = (error.InnerException ?? error).GetBaseException().Message.Split('\n')[0];
                    throw new InvalidDataException($"{Name}{place} cannot be read: {cause}", error);
                }

                using RecordBatch source = decoded;
                if (mayExpand && (characters += CharactersOf(batch)) > Math.Max(MaxBatchBytes, 1000 * file.Length))
                {
                    throw new InvalidDataException(
                        $"{Name}, row {row}: long repeated cells expand to over 1,000 times the file's size, which is the limit; shorten "
                        + "them, or leave their column out (--ignore)");
                }

                row += source.Length;
                if (batch.Count > 0) yield return batch;
            }
        }
    }

    private static IEnumerable<Field> LeavesOf(Field field) =>
        field.DataType is Apache.Arrow.Types.NestedType nested ? nested.Fields.SelectMany(LeavesOf) : [field];

    // ASCII text keeps its offsets when it is decoded, so it needs no string for each cell.
    private static Func<int, ReadOnlySpan<char>>? AsciiOf(IArrowArray array, int start)
    {
        if (array is not BinaryArray { Values.Length: <= TextBlocks.MaxRowBytes } cells || !Ascii.IsValid(cells.Values)) return null;
        // One string for the whole batch would be a large object, and those cause full collections.
        const int ChunkRows = 512;
        int[] bounds = cells.ValueOffsets[start..].ToArray();
        var chunks = new string[((bounds.Length - 1) / ChunkRows) + 1];
        for (int first = 0; first < bounds.Length; first += ChunkRows)
        {
            int end = Math.Min(first + ChunkRows, bounds.Length - 1);
            chunks[first / ChunkRows] = System.Text.Encoding.ASCII.GetString(cells.Values[bounds[first]..bounds[end]]);
        }

        // Parquet stores no bytes for a null.
        return row => chunks[row / ChunkRows].AsSpan(bounds[row] - bounds[row - (row % ChunkRows)], bounds[row + 1] - bounds[row]);
    }

    private static long CharactersOf(RawBatch batch) => batch.Columns.Where(static cells => cells.Typed is null)
        .Sum(cells => Enumerable.Range(0, batch.Count).Sum(row => (long)cells.TextOf(row).Length));

    /// <summary>Returns a batch size that fits into memory even if every row repeats the longest dictionary entries.</summary>
    private int BatchRowsOf(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns)
    {
        long rowBytes = 1;
        foreach ((string column, int leaf) in ListLeaves(columns))
        {
            string place = $", rows {group.Line} to {group.Line + group.Rows - 1}, column '{column}'";
            (long longest, long perRow) = Guard(Format, () => dictionaries.Measure(reader, (int)group.Position, leaf), $"{place},");
            if (longest > TextBlocks.MaxRowBytes)
            {
                throw new InvalidDataException(
                    $"{Name}{place}: a cell of {longest} bytes is above the limit of {TextBlocks.MaxRowBytes}; shorten it, or leave "
                    + "the column out (--ignore)");
            }

            rowBytes += longest * perRow;
        }

        return (int)Math.Clamp(DictionaryBatchBytes / rowBytes, 1, batchRows);
    }

    /// <summary>Returns a batch size that bounds the elements of lists, whose stored bytes say little about their memory.</summary>
    private int CountRowsOfLists(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns)
    {
        const long BatchElements = 64 << 10;
        using ParquetFileReader parquet = reader.ParquetReader;
        using RowGroupReader rows = parquet.RowGroup((int)group.Position);
        long elements = 1;
        foreach ((_, int leaf) in ListLeaves(columns))
        {
            using ColumnChunkMetaData chunk = rows.MetaData.GetColumnChunkMetaData(leaf);
            elements += Math.Clamp((chunk.NumValues / group.Rows) - 1, 0, BatchElements);
        }

        return (int)Math.Max(1, BatchElements / elements);
    }

    private int[] FindCodedLeaves(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns) =>
        [.. ListLeaves(columns).Select(static one => one.Leaf).Where(leaf => dictionaries.IsSmall(reader, (int)group.Position, leaf))];

    private bool IsAllNull(ParquetFileReader parquet, TablePart group, int column) => Guard(Format, () =>
    {
        using RowGroupReader rows = parquet.RowGroup((int)group.Position);
        using ColumnChunkMetaData chunk = rows.MetaData.GetColumnChunkMetaData(leaves[column][0]);
        if (chunk.IsStatsSet)
        {
            using Statistics? statistics = chunk.Statistics;
            return statistics?.NullCount == group.Rows;
        }

        // Without statistics, only a chunk of little more than page headers needs a look.
        return chunk.TotalUncompressedSize < 100 + (group.Rows / 100) && Decode([column], RowRange.Of(group))
            .All(static batch => Enumerable.Range(0, batch.Count).All(row => batch.Columns[0].TextOf(row).IsEmpty));
    });

    private IArrowArrayStream Select(ParquetSharp.Arrow.FileReader reader, TablePart group, int[] columns) =>
        reader.GetRecordBatchReader([(int)group.Position], [.. ListLeaves(columns).Select(static one => one.Leaf)]);

    // Counting rows takes a leaf, even if a lake table has dropped all columns of the file.
    private IEnumerable<(string Column, int Leaf)> ListLeaves(int[] columns) => leaves is []
        ? [("", 0)]
        : columns.DefaultIfEmpty().SelectMany(column => leaves[column], (column, leaf) => (Names[column], leaf));

    // The caller disposes the decoded arrays, to which the cells may refer.
    private (RawBatch Batch, RecordBatch Decoded) Next(IArrowArrayStream batches, int[] columns, TablePart group, long row, RowRange range)
    {
        // The native reader is synchronous.
        RecordBatch batch = batches.ReadNextRecordBatchAsync().AsTask().Result ?? throw new EndOfStreamException("rows are missing");
        (int start, int end) = range.Within(row, batch.Length);
        var places = new RowPlaces(Name, "row", row + start);
        int[]? live = FindLiveRows(places.First, end - start);
        int count = live?.Length ?? end - start;
        Cells[] cells = count == 0 ? [] : [.. columns.Select((column, at) => Convert(column, batch.Column(at)))];
        if (Options.KeepsSource) cells = [.. cells.Select((own, at) => own with { Source = new(batch.Column(at).Data, start, live) })];
        return (new(cells, count, live is null ? places : places.Take(live), group), batch);

        Cells Convert(int column, IArrowArray array)
        {
            if (AsciiOf(array, start) is { } text) return CellsOf(column, count, live is null ? text : at => text(live[at]));
            Column values = ArrowColumns.ToColumn(Names[column], array, declared?[column].Members).Slice(start, end - start);
            Cells rounded = CellsOf(column, live is null ? values : values.Take(live));
            if (!Options.KeepsExactTimes || ExactTimes.Spell(array) is not { } spell) return rounded;
            return rounded with { Exact = at => spell(start + (live?[at] ?? at)) };
        }
    }

    /// <summary>Returns the indices of the live rows among consecutive ones that start with a number; null if all are live.</summary>
    private int[]? FindLiveRows(long first, int count)
    {
        if (deleted is null) return null;
        int[] live = [.. Enumerable.Range(0, count).Where(at => !deleted.Contains(first - 1 + at))];
        return live.Length < count ? live : null;
    }

    private bool IsDamaged(ParquetSharp.Arrow.FileReader reader, TablePart group, int column)
    {
        try
        {
            using IArrowArrayStream batches = Guard(Format, () => Select(reader, group, [column]));
            for (long row = 0; row < group.Rows;)
            {
                using RecordBatch decoded = Guard(Format, () => Next(batches, [column], group, row, RowRange.All)).Decoded;
                row += decoded.Length;
            }

            return false;
        }
        catch (InvalidDataException)
        {
            return true;
        }
    }

    private static ParquetSharp.Arrow.FileReader Open(Stream stream, int batchRows, params int[] dictionaryLeaves)
    {
        using var properties = ReaderProperties.GetDefaultReaderProperties();
        properties.EnablePageChecksumVerification();
        // Otherwise each column of a row group is loaded whole.
        properties.EnableBufferedStream();
        properties.BufferSize = 128 << 10;
        using var arrow = ArrowReaderProperties.GetDefault();
        (arrow.BatchSize, arrow.PreBuffer, arrow.UseThreads) = (batchRows, false, false);
        foreach (int leaf in dictionaryLeaves) arrow.SetReadDictionary(leaf, true);
        // In nanoseconds, Spark's timestamps after the year 2262 would overflow.
        arrow.CoerceInt96TimestampUnit = Apache.Arrow.Types.TimeUnit.Microsecond;
        return new(stream, properties, arrow, leaveOpen: true);
    }
}
