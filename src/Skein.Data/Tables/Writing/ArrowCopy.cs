using System.Runtime.InteropServices;
using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Writing;

/// <summary>Copies selected values of Arrow arrays into managed memory, bit for bit.</summary>
internal static class ArrowCopy
{
    /// <summary>Returns the type of a copy, which has no dictionaries or 64-bit offsets; null if the values cannot be copied.</summary>
    public static IArrowType? FindType(IArrowType type)
    {
        if (type is DictionaryType dictionary) return FindType(dictionary.ValueType);
        IArrowType?[] inner = type is NestedType nested ? [.. nested.Fields.Select(static field => FindType(field.DataType))] : [];
        if (inner.Contains(null)) return null;
        return type switch
        {
            StringType or LargeStringType => StringType.Default,
            BinaryType or LargeBinaryType => BinaryType.Default,
            NullType or (FixedWidthType and not IntervalType) => type,
            MapType map => new MapType(FindType(map.KeyField.DataType), FindType(map.ValueField.DataType)),
            ListType or LargeListType => new ListType(inner[0]),
            FixedSizeListType list => new FixedSizeListType(inner[0], list.ListSize),
            StructType record => new StructType([.. record.Fields.Zip(inner, static (field, own) => new Field(field.Name, own, true))]),
            _ => null,
        };
    }

    /// <summary>Joins values into an array of the type that <see cref="FindType"/> has returned for them.</summary>
    public static ArrayData Gather(IArrowType type, ArrowRun[] runs)
    {
        int length = runs.Sum(static run => run.Count);
        if (type is NullType) return new(type, length, length, 0, System.Array.Empty<ArrowBuffer>());
        bool isFlat = type is FixedWidthType and not BooleanType;
        if (isFlat && runs.All(static run => run.HasNoNulls && run.Data!.Dictionary is null))
        {
            return new(type, length, 0, 0, [ArrowBuffer.Empty, CopyFixed(runs, length, (FixedWidthType)type)]);
        }

        ArrowRun[] values = Separate(runs, length);
        ArrowBuffer present = PackBits(values, static value => !value.IsNull);
        ArrowBuffer[] buffers = type switch
        {
            BooleanType => [present, PackBits(values, IsTrue)],
            FixedWidthType flat => [present, CopyFixed(values, length, flat)],
            StringType or BinaryType => [present, SumOffsets(values, out int bytes), CopyBytes(values, bytes)],
            ListType or MapType => [present, SumOffsets(values, out _)],
            _ => [present],
        };
        ArrayData[]? children = (type as NestedType)?.Fields
            .Select((field, at) => Gather(field.DataType, [.. values.Select(value => FindChild(type, value, at))])).ToArray();
        return new(type, length, values.Count(static value => value.IsNull), 0, buffers, children);
    }

    /// <summary>Returns the size of an array's buffers.</summary>
    public static long CountBytes(ArrayData data) =>
        data.Buffers.Sum(static buffer => (long)buffer.Length) + (data.Children?.Sum(CountBytes) ?? 0);

    private static bool IsTrue(ArrowRun value) => !value.IsNull && BitUtility.GetBit(value.Data!.Buffers[1].Span, value.Position);

    private static ArrowRun FindChild(IArrowType type, ArrowRun value, int field)
    {
        if (type is StructType) return value.IsNull ? new(null, 0) : new(value.Data!.Children[field], value.Position);
        return value.IsNull ? new(null, 0, (type as FixedSizeListType)?.ListSize ?? 0) : value.ReadElements();
    }

    private static ArrowRun[] Separate(ArrowRun[] runs, int length)
    {
        var values = new ArrowRun[length];
        int next = 0;
        foreach (ArrowRun run in runs)
        {
            for (int at = 0; at < run.Count; at++) values[next++] = run[at].Decode();
        }

        return values;
    }

    private static ArrowBuffer PackBits(ArrowRun[] values, Func<ArrowRun, bool> isSet)
    {
        var bits = new byte[BitUtility.ByteCount(values.Length)];
        for (int at = 0; at < values.Length; at++) BitUtility.SetBit(bits, at, isSet(values[at]));
        return new(bits);
    }

    private static ArrowBuffer CopyFixed(ArrowRun[] runs, int length, FixedWidthType type)
    {
        int width = type.BitWidth / 8;
        var bytes = new byte[checked(length * width)];
        Span<byte> free = bytes;
        foreach (ArrowRun run in runs)
        {
            if (!run.IsNull) run.Data!.Buffers[1].Span.Slice(run.Position * width, run.Count * width).CopyTo(free);
            free = free[(run.Count * width)..];
        }

        return new(bytes);
    }

    private static ArrowBuffer SumOffsets(ArrowRun[] values, out int total)
    {
        var bytes = new byte[checked((values.Length + 1) * sizeof(int))];
        Span<int> offsets = MemoryMarshal.Cast<byte, int>(bytes.AsSpan());
        total = 0;
        for (int at = 0; at < values.Length; at++)
        {
            if (!values[at].IsNull) total = checked(total + values[at].ReadExtent().Count);
            offsets[at + 1] = total;
        }

        return new(bytes);
    }

    private static ArrowBuffer CopyBytes(ArrowRun[] values, int total)
    {
        var bytes = new byte[total];
        Span<byte> free = bytes;
        foreach (ArrowRun value in values.Where(static value => !value.IsNull))
        {
            (int start, int count) = value.ReadExtent();
            value.Data!.Buffers[2].Span.Slice(start, count).CopyTo(free);
            free = free[count..];
        }

        return new(bytes);
    }
}
