using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Arrays;
using Apache.Arrow.Types;
using Skein.Data.Storage.Lake;

namespace Skein.Data.Tables.Formats;

/// <summary>Copies Arrow arrays, which both Arrow and Parquet files yield, into columns.</summary>
internal static class ArrowColumns
{
    /// <summary>The kind that a type is stored as, or null for a column of nulls. Other lists, and structs, become JSON text.</summary>
    public static ColumnKind? KindOf(IArrowType type) => type switch
    {
        NullType => null,
        // pyarrow gives this type to a column whose lists are all empty.
        ListType { ValueDataType: NullType } or LargeListType { ValueDataType: NullType } => null,
        DictionaryType dictionary => KindOf(dictionary.ValueType),
        BooleanType => ColumnKind.Boolean,
        IntegerType and not UInt64Type => ColumnKind.WholeNumber,
        NumberType or Decimal32Type or Decimal64Type or Decimal128Type or Decimal256Type or DurationType or TimeType => ColumnKind.Number,
        TimestampType or DateType => ColumnKind.DateTime,
        ListType or LargeListType or FixedSizeListType when ((NestedType)type).Fields[0].DataType is NumberType and not BooleanType =>
            ColumnKind.Vector,
        StructType fields when SparkVectors.Is(fields) => ColumnKind.Vector,
        _ => ColumnKind.Text,
    };

    /// <summary>Returns the time zone of a timestamp type, or null if it has none. A zone that the system lacks counts as UTC.</summary>
    public static TimeZoneInfo? ZoneOf(IArrowType type)
    {
        if (type is not TimestampType { Timezone: [_, ..] name }) return null;
        if (name[0] is '+' or '-' && DateText.OffsetOf($"0:00{name}") is int minutes and >= -14 * 60 and <= 14 * 60)
        {
            return TimeZoneInfo.CreateCustomTimeZone(name, TimeSpan.FromMinutes(minutes), name, name);
        }

        return TimeZoneInfo.TryFindSystemTimeZoneById(name, out TimeZoneInfo? zone) ? zone : TimeZoneInfo.Utc;
    }

    /// <summary>
    /// Returns the fields that are columns, with their names. As in a CSV file, pandas' unnamed index is left out if it holds row numbers,
    /// and is otherwise <c>column_1</c>.
    /// </summary>
    public static (int[] Fields, string[] Names, string? Index, List<Notice> Notices) ColumnsOf(IReadOnlyList<Field> all, string file)
    {
        int[] fields = [.. Enumerable.Range(0, all.Count).Where(at => !IsIndex(all[at]) || all[at].DataType is not IntegerType)];
        List<Notice> notices = [];
        string[] names = NameLookup.MakeUnique(
            [.. fields.Select(at => IsIndex(all[at]) ? TableHeader.NameOf(0) : all[at].Name.Trim())], file, notices);
        string? index = names.Where((_, at) => IsIndex(all[fields[at]])).FirstOrDefault();
        if (index is not null) notices.Add(NoticeCode.RenamedColumn, $"the pandas index of {file} is called {index}");
        return (fields, names, index, notices);
    }

    /// <summary>Converts an array. Its structs get the <paramref name="members"/> that a lake table declares, if any.</summary>
    /// <exception cref="NotSupportedException">The array has a type or value that a table cannot hold.</exception>
    public static Column ToColumn(string name, IArrowArray array, DeltaField[]? members = null) => array switch
    {
        NullArray => Column.FromTexts(name, new string?[array.Length]),
        DoubleArray values => Floats(name, values),
        FloatArray values => Floats(name, values),
        HalfFloatArray values => Floats(name, values),
        Int64Array values => Integers(name, values),
        Int32Array values => Integers(name, values),
        Int16Array values => Integers(name, values),
        Int8Array values => Integers(name, values),
        UInt32Array values => Integers(name, values),
        UInt16Array values => Integers(name, values),
        UInt8Array values => Integers(name, values),
        UInt64Array values => Column.FromTexts(name, Map(array, row => values.Values[row].ToString(CultureInfo.InvariantCulture))),
        BooleanArray values => Numbers(name, ColumnKind.Boolean, array, row => values.GetValue(row) == true ? 1 : 0),
        TimestampArray values => Timestamps(name, values),
        Date32Array values => Numbers(name, ColumnKind.DateTime, array, row => values.Values[row] * 86400.0),
        Date64Array values => Numbers(name, ColumnKind.DateTime, array, row => values.Values[row] / 1e3),
        DurationArray values => Numbers(name, ColumnKind.Number, array, row => Seconds(values.Values[row], values.DataType.Unit)),
        Time32Array values =>
            Numbers(name, ColumnKind.Number, array, row => Seconds(values.Values[row], ((TimeType)array.Data.DataType).Unit)),
        Time64Array values =>
            Numbers(name, ColumnKind.Number, array, row => Seconds(values.Values[row], ((TimeType)array.Data.DataType).Unit)),
        Decimal32Array values => Decimals(name, values, values.Scale),
        Decimal64Array values => Decimals(name, values, values.Scale),
        Decimal128Array values => Decimals(name, values, values.Scale),
        Decimal256Array values => Decimals(name, values, values.Scale),
        BinaryArray values => Column.FromTexts(name, Map(array, row => Text(values.GetBytes(row)))),
        LargeBinaryArray values => Column.FromTexts(name, Map(array, row => Text(values.GetBytes(row)))),
        BinaryViewArray values => Column.FromTexts(name, Map(array, row => Text(values.GetBytes(row)))),
        FixedSizeBinaryArray values => Column.FromTexts(name, Map(array, row => Convert.ToHexStringLower(values.GetBytes(row)))),
        DictionaryArray values => Lookup(ToColumn(name, values.Dictionary), values.Indices),
        ListArray values => Lists(name, array, values.Values, members, row => (values.ValueOffsets[row], values.GetValueLength(row))),
        LargeListArray values =>
            Lists(name, array, values.Values, members, row => (checked((int)values.ValueOffsets[row]), values.GetValueLength(row))),
        FixedSizeListArray values when ((FixedSizeListType)array.Data.DataType).ListSize is var size =>
            Lists(name, array, values.Values, members, row => ((array.Offset + row) * size, size)),
        StructArray values => Structs(name, values, members),
        _ => throw new NotSupportedException(
            $"column '{name}' has the unsupported type {array.Data.DataType.Name}; leave it out (--ignore)"),
    };

    public static bool IsIndex(string name) =>
        name is "Unnamed: 0" or "__null_dask_index__" || name.StartsWith("__index_level_", StringComparison.Ordinal);

    private static bool IsIndex(Field field) => IsIndex(field.Name);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static double Seconds(long value, TimeUnit unit) => unit switch
    {
        TimeUnit.Second => value,
        TimeUnit.Millisecond => value / 1e3,
        TimeUnit.Microsecond => value / 1e6,
        _ => value / 1000 / 1e6,
    };

    private static string? Text(ReadOnlySpan<byte> bytes) =>
        bytes.Length > TextBlocks.MaxRowBytes
            ? throw new NotSupportedException($"a cell is above the limit of {TextBlocks.MaxRowBytes} bytes")
        : bytes.IsEmpty ? null
        : System.Text.Unicode.Utf8.IsValid(bytes) ? Encoding.UTF8.GetString(bytes) : Convert.ToHexStringLower(bytes);

    private static T?[] Map<T>(IArrowArray array, Func<int, T?> value)
    {
        var values = new T?[array.Length];
        for (int row = 0; row < values.Length; row++) values[row] = array.IsNull(row) ? default : value(row);
        return values;
    }

    private static Column Numbers(string name, ColumnKind kind, IArrowArray array, Func<int, double> value)
    {
        double[] values = GC.AllocateUninitializedArray<double>(array.Length);
        for (int row = 0; row < values.Length; row++) values[row] = value(row);
        return new(name, kind, MarkNulls(array, values));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Column Timestamps(string name, TimestampArray array)
    {
        ReadOnlySpan<long> stored = array.Values;
        TimeUnit unit = ((TimestampType)array.Data.DataType).Unit;
        double[] values = GC.AllocateUninitializedArray<double>(stored.Length);
        for (int row = 0; row < values.Length; row++) values[row] = Seconds(stored[row], unit);
        return new(name, ColumnKind.DateTime, MarkNulls(array, values));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static double[] MarkNulls(IArrowArray array, double[] values)
    {
        ReadOnlySpan<byte> present = array.NullCount == 0 ? [] : array.Data.Buffers[0].Span;
        if (present.IsEmpty) return values;
        Span<long> bits = MemoryMarshal.Cast<double, long>(values.AsSpan());
        for (int row = 0, at = array.Offset; row < bits.Length; row++, at++)
        {
            // Nulls come at random, so they are handled without branches.
            long keeps = -((present[at >> 3] >> (at & 7)) & 1);
            bits[row] = (bits[row] & keeps) | (BitConverter.DoubleToInt64Bits(double.NaN) & ~keeps);
        }

        return values;
    }

    // A file is often read before tiered compilation would reach these loops.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Column Floats<T>(string name, PrimitiveArray<T> array) where T : struct, INumber<T>
    {
        ReadOnlySpan<T> stored = array.Values;
        double[] values = GC.AllocateUninitializedArray<double>(stored.Length);
        if (typeof(T) == typeof(double)) MemoryMarshal.Cast<T, double>(stored).CopyTo(values);
        else for (int row = 0; row < values.Length; row++) values[row] = double.CreateTruncating(stored[row]);
        return Column.FromNumbers(name, MarkNulls(array, values));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Column Integers<T>(string name, PrimitiveArray<T> array) where T : struct, INumber<T>
    {
        ReadOnlySpan<T> stored = array.Values;
        // Below 1e15 a double holds an integer exactly and prints the same digits, in half the memory of a nullable long.
        const long Largest = 999_999_999_999_999;
        bool isExact = true;
        foreach (T value in stored) isExact &= (ulong)(long.CreateTruncating(value) + Largest) <= 2 * Largest;
        if (isExact) return Floats(name, array);
        var values = new long?[stored.Length];
        bool hasNulls = array.NullCount != 0;
        for (int row = 0; row < values.Length; row++)
        {
            values[row] = hasNulls && array.IsNull(row) ? null : long.CreateTruncating(stored[row]);
        }

        return Column.FromIntegers(name, values);
    }

    // Through text, so that a decimal gets the same double as the same digits in a CSV file.
    private static Column Decimals(string name, FixedSizeBinaryArray array, int scale)
    {
        string?[] digits = Map(array, row => DecimalText.Format(new BigInteger(array.GetBytes(row)), scale));
        double[] numbers =
            System.Array.ConvertAll(digits, static text => text is null ? double.NaN : double.Parse(text, CultureInfo.InvariantCulture));
        bool losesDigits = digits.Any(static text => text is not null && !DecimalText.FitsDouble(text));
        return new(name, ColumnKind.Number, numbers) { Digits = losesDigits ? digits : null };
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Column Lookup(Column dictionary, IArrowArray indices)
    {
        if (indices is Int32Array { NullCount: 0 } plain) return dictionary.Take(plain.Values.ToArray());
        ReadOnlySpan<double> numbers = ToColumn(dictionary.Name, indices).Numbers;
        var rows = new int[numbers.Length];
        for (int row = 0; row < rows.Length; row++) rows[row] = double.IsNaN(numbers[row]) ? -1 : checked((int)numbers[row]);
        return dictionary.Take(rows);
    }

    private static Column Lists(
        string name, IArrowArray array, IArrowArray flat, DeltaField[]? members, Func<int, (int Start, int Length)> range)
    {
        Column elements = ToColumn(name, flat, members);
        if (KindOf(array.Data.DataType) != ColumnKind.Vector) return Column.FromTexts(name, Spell());
        if (flat is not UInt64Array unsigned) return Column.FromVectors(name, Split(elements));
        // Some stored models have learned these lists as text.
        return new(name, ColumnKind.Vector, Split(Floats(name, unsigned))) { Digits = Spell() };

        string?[] Spell() => Map(array, row => $"[{string.Join(", ", Rows(row).Select(at => Json(elements, flat, at)))}]");

        double[]?[] Split(Column numbers) => Map(array, row => numbers.Kind == ColumnKind.Number
            ? numbers.Numbers.Slice(range(row).Start, range(row).Length).ToArray()
            : [.. Rows(row).Select(at => numbers.Integers[at] ?? double.NaN)]);

        IEnumerable<int> Rows(int row) => Enumerable.Range(range(row).Start, range(row).Length);
    }

    private static Column Structs(string name, StructArray array, DeltaField[]? members)
    {
        var type = (StructType)array.Data.DataType;
        bool isVector = SparkVectors.Is(type);
        if (isVector) members = null;
        IReadOnlyList<IArrowArray> arrays = members is null
            ? array.Fields
            : [.. DeltaField.Locate(members, type.Fields).Select(at => at < 0 ? new NullArray(array.Length) : array.Fields[at])];
        Column[] fields =
            [.. arrays.Select((field, at) => ToColumn(members?[at].Name ?? type.Fields[at].Name, field, members?[at].Members))];
        if (isVector)
        {
            return Column.FromVectors(name, Map(array, row => SparkVectors.Read(name, fields, row)));
        }

        return Column.FromTexts(name, Map(array, row =>
            $"{{{string.Join(", ", fields.Select((field, at) => Member(field, arrays[at], row)))}}}"));

        static string Member(Column field, IArrowArray source, int row) =>
            $"\"{JsonEncodedText.Encode(field.Name)}\": {Json(field, source, row)}";
    }

    // An empty string is a missing cell, but within a list or a struct it is a value.
    private static string Json(Column column, IArrowArray source, int row) => column.Format(row) is not { } text
            ? source is BinaryArray or LargeBinaryArray or BinaryViewArray && !source.IsNull(row) ? "\"\"" : "null"
        : column.Kind is ColumnKind.Text or ColumnKind.DateTime && source.Data.DataType is not NestedType
            ? $"\"{JsonEncodedText.Encode(text)}\""
        : text;
}
