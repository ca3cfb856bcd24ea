using Apache.Arrow;
using Apache.Arrow.Types;
using ParquetSharp;

namespace Skein.Data.Tables.Writing;

/// <summary>Writes Snappy-compressed Parquet with page checksums, in row groups of limited cells and bytes.</summary>
internal static class ParquetOutput
{
    /// <summary>The key in a field's metadata that stands for <see cref="ColumnSpec.IsProgramString"/>.</summary>
    public const string StringKey = "skein.string";

    /// <summary>The most columns for which each batch is consumed before the next is requested.</summary>
    public const int WideColumns = 500;

    // A page stays in the processor's cache.
    private const int PageBytes = 64 << 10;

    // A row group is buffered whole. The number of cells bounds all its columns but strings and lists.
    private const long GroupBytes = 12 << 20;

    public static void Write(Stream stream, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches)
    {
        var schema = new Apache.Arrow.Schema(columns.Select(ToField), null);
        int groupRows = Math.Clamp((4 << 20) / columns.Count, 256, 128 << 10);
        // A buffered row group keeps an encoder open for every column, so those of a wide table are written one column after another.
        bool isWide = columns.Count > WideColumns;
        batches = batches.Where(static batch => batch[0].Length > 0);
        using IEnumerator<IReadOnlyList<Column>> remaining = (isWide ? Join(batches, groupRows) : batches).GetEnumerator();
        bool hasBatch = remaining.MoveNext();
        using WriterProperties properties = ChooseProperties(columns, hasBatch ? remaining.Current : [], groupRows);
        using var arrowBuilder = new ParquetSharp.Arrow.ArrowWriterPropertiesBuilder();
        // Parquet's own types have no time zones, durations or metadata.
        bool needsSchema = columns.Any(static column => column is { Stored: not null } or { IsProgramString: true }
            or { IsCopied: true, Encoding: not null });
        if (needsSchema) arrowBuilder.StoreSchema();
        using ParquetSharp.Arrow.ArrowWriterProperties arrow = arrowBuilder.Build();
        using var writer = new ParquetSharp.Arrow.FileWriter(stream, schema, properties, arrow, leaveOpen: true);
        long bufferedRows = 0, bufferedBytes = 0;
        for (; hasBatch; hasBatch = remaining.MoveNext())
        {
            IReadOnlyList<Column> batch = remaining.Current;
            if (isWide)
            {
                writer.NewRowGroup();
                foreach ((ColumnSpec spec, Column column) in columns.Zip(batch))
                {
                    using IArrowArray array = ToArrow(spec, column);
                    writer.WriteColumnChunk(array);
                }

                continue;
            }

            if (bufferedBytes >= GroupBytes)
            {
                writer.NewBufferedRowGroup();
                bufferedRows = bufferedBytes = 0;
            }

            using var record = new RecordBatch(schema, columns.Zip(batch, ToArrow), batch[0].Length);
            writer.WriteBufferedRecordBatch(record);
            bufferedRows += record.Length;
            // The writer itself ends a group that has all its rows.
            if (bufferedRows >= groupRows) bufferedBytes = 0;
            bufferedRows %= groupRows;
            bufferedBytes += batch.Sum(EstimateVariableBytes) * Math.Min(bufferedRows, record.Length) / record.Length;
        }

        writer.Close();
    }

    private static WriterProperties ChooseProperties(IReadOnlyList<ColumnSpec> columns, IReadOnlyList<Column> first, int groupRows)
    {
        using var builder = new WriterPropertiesBuilder();
        foreach ((ColumnSpec spec, Column column) in columns.Zip(first))
        {
            // A dictionary of distinct numbers is slow to build, and larger than the numbers.
            if (HasDistinctNumbers(column)) builder.DisableDictionary(spec.Name);
            if (TypeOf(spec) is NestedType { Fields: [{ DataType: FloatType }] }) builder.DisableDictionary($"{spec.Name}.list.element");
        }

        return builder.Compression(Compression.Snappy).EnablePageChecksum().MaxRowGroupLength(groupRows).DataPagesize(PageBytes)
            .SetSizeStatisticsLevel(SizeStatisticsLevel.None).Build();
    }

    private static bool HasDistinctNumbers(Column column)
    {
        const int SampleRows = 2048;
        const double DistinctShare = 0.95;
        if (column.Length < SampleRows || column.Kind is ColumnKind.Text or ColumnKind.Vector) return false;
        if (column.Values is ArrowRun[]) return false;
        var distinct = new HashSet<object?>(SampleRows);
        for (int row = 0; row < SampleRows; row++) distinct.Add(column.Values.GetValue(row));
        return distinct.Count > DistinctShare * SampleRows;
    }

    private static long EstimateVariableBytes(Column column) => column.Values switch
    {
        string?[] texts => texts.Sum(static text => (long)(text?.Length ?? 0)),
        System.Array?[] lists => sizeof(double) * lists.Sum(static list => (long)(list?.Length ?? 0)),
        ArrowRun[] and [{ Data: { DataType: not FixedWidthType } copy }, ..] => ArrowCopy.CountBytes(copy),
        _ => 0,
    };

    private static IEnumerable<IReadOnlyList<Column>> Join(IEnumerable<IReadOnlyList<Column>> batches, int rows)
    {
        List<IReadOnlyList<Column>> pending = [];
        int count = 0;
        long bytes = 0;
        foreach (IReadOnlyList<Column> batch in batches)
        {
            pending.Add(batch);
            count += batch[0].Length;
            bytes += batch.Sum(EstimateVariableBytes);
            if (count >= rows || bytes >= GroupBytes) yield return Take();
        }

        if (count > 0) yield return Take();

        Column[] Take()
        {
            Column[] joined = [.. pending[0].Select((_, at) => Column.Concat(pending.ConvertAll(batch => batch[at])))];
            pending = [];
            bytes = count = 0;
            return joined;
        }
    }

    private static Field ToField(ColumnSpec column) =>
        new(column.Name, TypeOf(column), nullable: !column.IsRequired, column.IsProgramString ? [new(StringKey, "true")] : null);

    public static IArrowType TypeOf(ColumnSpec column) => column.Kind switch
    {
        _ when column.Encoding is { } encoding => encoding.Type,
        _ when column.Stored is { } stored => stored.ToArrow(),
        ColumnKind.Number => DoubleType.Default,
        ColumnKind.WholeNumber => Int64Type.Default,
        ColumnKind.Boolean => BooleanType.Default,
        ColumnKind.DateTime => new TimestampType(Apache.Arrow.Types.TimeUnit.Microsecond, column.IsUtc ? "UTC" : null),
        ColumnKind.Vector => new ListType(DoubleType.Default),
        _ => StringType.Default,
    };

    private static IArrowArray ToArrow(ColumnSpec spec, Column column) => (column.Kind, spec.Stored) switch
    {
        _ when spec.Encoding is { } encoding => encoding.Encode(column),
        (ColumnKind.Number, null) => ArrowArrays.FromDoubles(column.Numbers),
        (ColumnKind.Number, { Id: ArrowTypeId.Float }) =>
            ArrowArrays.FromNumbers(TypeOf(spec), column.Numbers, static number => (float)number),
        (ColumnKind.DateTime, { Id: ArrowTypeId.Date32 }) =>
            ArrowArrays.FromNumbers(TypeOf(spec), column.Numbers, static seconds => (int)Math.Floor(seconds / TimeSpan.SecondsPerDay)),
        (ColumnKind.DateTime, null)
            or (ColumnKind.Number, { Id: ArrowTypeId.Duration or ArrowTypeId.Time64, Unit: Apache.Arrow.Types.TimeUnit.Microsecond }) =>
            ArrowArrays.FromNumbers(TypeOf(spec), column.Numbers, DateText.Microseconds),
        (_, { } stored) => StoredCells.ToArrow(stored, column),
        (ColumnKind.Text, _) => ArrowArrays.FromTexts(column.Texts, spec.KeepsEmptyTexts),
        (ColumnKind.Boolean, _) => ArrowArrays.FromBooleans(column.Numbers),
        (ColumnKind.Vector, _) => ArrowArrays.FromLists(column.Vectors, static all => ArrowArrays.FromDoubles(all)),
        _ => ArrowArrays.FromValues<long>(Int64Type.Default, column.Values),
    };
}
