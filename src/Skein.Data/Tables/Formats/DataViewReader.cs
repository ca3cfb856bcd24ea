using System.Globalization;
using Microsoft.ML;
using Microsoft.ML.Data;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Formats;

/// <summary>The visible columns of an ML.NET data view, read through a cursor.</summary>
internal sealed class DataViewReader : FileReader
{
    private readonly IDataView view;
    private readonly DataViewSchema.Column[] visible;

    public DataViewReader(IDataView view) : base("the data view", new())
    {
        ArgumentNullException.ThrowIfNull(view);
        (this.view, visible) = (view, [.. view.Schema.Where(static column => !column.IsHidden)]);
        Names = [.. visible.Select(static column => column.Name)];
    }

    public override IEnumerable<RawBatch> Read(int[] columns, RowRange range)
    {
        using DataViewRowCursor cursor = view.GetRowCursor(columns.Select(column => visible[column]));
        Collector[] collectors = [.. columns.Select(column => CollectorFor(cursor, visible[column]))];
        for (long first = 1; ; first += BatchRows)
        {
            int count = 0;
            for (; count < BatchRows && cursor.MoveNext(); count++)
            {
                foreach (Collector collector in collectors) collector.Add();
            }

            if (count > 0)
            {
                yield return new([.. columns.Select((column, at) => CellsOf(column, collectors[at].Take()))], count,
                    new(Name, "row", first));
            }

            if (count < BatchRows) break;
        }
    }

    private static Collector CollectorFor(DataViewRowCursor cursor, DataViewSchema.Column column)
    {
        Type type = column.Type.RawType;
        return type == typeof(float) ? Collect<float, double>(ColumnKind.Number, static value => value)
            : type == typeof(double) ? Collect<double, double>(ColumnKind.Number, static value => value)
            : type == typeof(bool) ? Collect<bool, double>(ColumnKind.Boolean, static value => value ? 1 : 0)
            : type == typeof(ReadOnlyMemory<char>)
                ? Collect<ReadOnlyMemory<char>, string?>(ColumnKind.Text, static value => value.ToString())
            : type == typeof(DateTimeOffset) ? Collect<DateTimeOffset, double>(ColumnKind.DateTime, DateText.Seconds)
            : type == typeof(DateTime)
                ? Collect<DateTime, double>(ColumnKind.DateTime, static value => DateText.Seconds(new(value.Ticks, default)))
            : type == typeof(VBuffer<float>)
                ? Collect<VBuffer<float>, double[]?>(ColumnKind.Vector, static value => [.. value.DenseValues()])
            : type == typeof(VBuffer<double>)
                ? Collect<VBuffer<double>, double[]?>(ColumnKind.Vector, static value => [.. value.DenseValues()])
            : Type.GetTypeCode(type) switch
            {
                TypeCode.SByte => Integers<sbyte>(),
                TypeCode.Byte => Integers<byte>(),
                TypeCode.Int16 => Integers<short>(),
                TypeCode.UInt16 => Integers<ushort>(),
                TypeCode.Int32 => Integers<int>(),
                TypeCode.UInt32 => Integers<uint>(),
                TypeCode.Int64 => Integers<long>(),
                TypeCode.UInt64 => Collect<ulong, string?>(ColumnKind.Text, static value => value.ToString(CultureInfo.InvariantCulture)),
                _ => throw new InvalidDataException(
                    $"column '{column.Name}' of the data view has the unsupported type {column.Type}; drop it"),
            };

        // In a key column, 0 is missing.
        Collector Integers<T>() where T : System.Numerics.INumber<T> =>
            Collect<T, long?>(ColumnKind.WholeNumber, value =>
                column.Type is KeyDataViewType && T.IsZero(value) ? null : long.CreateChecked(value));

        Collector Collect<TStored, TValue>(ColumnKind kind, Func<TStored, TValue> convert)
        {
            ValueGetter<TStored> getter = cursor.GetGetter<TStored>(column);
            TStored stored = default!;
            var values = new List<TValue>();
            return new(Add, Take);

            void Add()
            {
                getter(ref stored);
                values.Add(convert(stored));
            }

            Column Take()
            {
                var taken = new Column(column.Name, kind, values.ToArray());
                values.Clear();
                return taken;
            }
        }
    }

    private sealed record Collector(Action Add, Func<Column> Take);
}
