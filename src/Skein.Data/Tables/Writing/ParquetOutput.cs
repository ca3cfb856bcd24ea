using Apache.Arrow;
using Apache.Arrow.Types;
using ParquetSharp;

namespace Skein.Data;

/// <summary>Writes Snappy-compressed Parquet with page checksums, in row groups of about four million cells.</summary>
internal static class ParquetOutput
{
    private const int WideColumns = 500;

    public static void Write(Stream stream, IReadOnlyList<ColumnSpec> columns, IEnumerable<IReadOnlyList<Column>> batches)
    {
        var schema = new Apache.Arrow.Schema(columns.Select(static column => new Field(column.Name, TypeOf(column), true)), null);
        int groupRows = Math.Clamp((4 << 20) / columns.Count, 256, 128 << 10);
        using var builder = new WriterPropertiesBuilder();
        using WriterProperties properties =
            builder.Compression(Compression.Snappy).EnablePageChecksum().MaxRowGroupLength(groupRows).Build();
        using var arrowBuilder = new ParquetSharp.Arrow.ArrowWriterPropertiesBuilder();
        // Parquet's own types have no time zones or durations.
        if (columns.Any(static column => column.Stored is not null)) arrowBuilder.StoreSchema();
        using ParquetSharp.Arrow.ArrowWriterProperties arrow = arrowBuilder.Build();
        using var writer = new ParquetSharp.Arrow.FileWriter(stream, schema, properties, arrow, leaveOpen: true);
        // A buffered row group keeps an encoder open for every column, so those of a wide table are written one column after another.
        bool isWide = columns.Count > WideColumns;
        batches = batches.Where(static batch => batch[0].Length > 0);
        foreach (IReadOnlyList<Column> batch in isWide ? Join(batches, groupRows) : batches)
        {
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

            using var record = new RecordBatch(schema, columns.Zip(batch, ToArrow), batch[0].Length);
            writer.WriteBufferedRecordBatch(record);
        }

        writer.Close();
    }

    private static IEnumerable<IReadOnlyList<Column>> Join(IEnumerable<IReadOnlyList<Column>> batches, int rows)
    {
        List<IReadOnlyList<Column>> pending = [];
        int count = 0;
        foreach (IReadOnlyList<Column> batch in batches)
        {
            pending.Add(batch);
            if ((count += batch[0].Length) >= rows) yield return Take();
        }

        if (count > 0) yield return Take();

        Column[] Take()
        {
            Column[] joined = [.. pending[0].Select((_, at) => Column.Concat(pending.ConvertAll(batch => batch[at])))];
            (pending, count) = ([], 0);
            return joined;
        }
    }

    private static IArrowType TypeOf(ColumnSpec column) => column.Kind switch
    {
        _ when column.Stored is { } stored => stored.ToArrow(),
        ColumnKind.Number => DoubleType.Default,
        ColumnKind.WholeNumber => Int64Type.Default,
        ColumnKind.Boolean => BooleanType.Default,
        ColumnKind.DateTime => new TimestampType(Apache.Arrow.Types.TimeUnit.Microsecond, column.IsUtc ? "UTC" : null),
        ColumnKind.Vector => new ListType(DoubleType.Default),
        _ => StringType.Default,
    };

    private static IArrowArray ToArrow(ColumnSpec spec, Column column)
    {
        if (spec.Stored is { } stored) return StoredCells.ToArrow(stored, column);
        IEnumerable<int> rows = Enumerable.Range(0, column.Length);
        switch (column.Kind)
        {
            case ColumnKind.Number:
                return Append(new DoubleArray.Builder(), column.Numbers).Build();
            case ColumnKind.Text:
                return rows.Aggregate(new StringArray.Builder(), (all, row) => all.Append(spec.Format(column, row))).Build();
            case ColumnKind.Boolean:
                return rows.Aggregate(new BooleanArray.Builder(), (all, row) =>
                    all.NullableAppend(column.IsMissing(row) ? null : column.Numbers[row] != 0))
                    .Build();
            case ColumnKind.Vector:
                var lists = new ListArray.Builder(DoubleType.Default);
                foreach (double[]? vector in column.Vectors)
                {
                    if (vector is null) lists.AppendNull();
                    else Append((DoubleArray.Builder)lists.Append().ValueBuilder, vector);
                }

                return lists.Build();
            default:
                ArrayData data = rows.Aggregate(new Int64Array.Builder(), (all, row) => column.IsMissing(row)
                    ? all.AppendNull()
                    : all.Append(column.Kind == ColumnKind.DateTime ? DateText.Microseconds(column.Numbers[row]) : column.Integers[row]))
                        .Build().Data;
                return ArrowArrayFactory.BuildArray(new(TypeOf(spec), data.Length, data.NullCount, 0, data.Buffers));
        }
    }

    private static DoubleArray.Builder Append(DoubleArray.Builder builder, ReadOnlySpan<double> values)
    {
        foreach (double value in values) builder.Append(double.IsNaN(value) ? null : value);
        return builder;
    }
}
