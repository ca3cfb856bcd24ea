using System.Runtime.InteropServices;
using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Formats;

/// <summary>The values of a batch's column in a Parquet or Arrow file. Valid until the next batch is read.</summary>
/// <param name="Data">The decoded array.</param>
/// <param name="Start">The index in it at which the batch starts.</param>
/// <param name="Rows">Each row's distance from the start, or -1 for a null; null if the rows are consecutive.</param>
internal sealed record ArrowRows(ArrayData Data, int Start, int[]? Rows = null)
{
    public ArrowRun this[int row] => Rows?[row] < 0 ? new(null, 0) : new ArrowRun(Data, Start + (Rows?[row] ?? row)).Decode();

    /// <summary>Returns these rows with some of them null.</summary>
    public ArrowRows Hide(int count, Func<int, bool> isHidden) =>
        this with { Rows = [.. Enumerable.Range(0, count).Select(row => isHidden(row) ? -1 : Rows?[row] ?? row)] };
}

/// <summary>Consecutive values of an Arrow array, or nulls if there is no array. Members about one value concern the first.</summary>
internal readonly record struct ArrowRun(ArrayData? Data, int Start, int Count = 1)
{
    public bool HasNoNulls => Data is { NullCount: 0, DataType: not NullType };

    public bool IsNull => !HasNoNulls
        && (Data is null or { DataType: NullType } || (!Data.Buffers[0].IsEmpty && !BitUtility.GetBit(Data.Buffers[0].Span, Position)));

    /// <summary>The index in the array's buffers.</summary>
    public int Position => Data!.Offset + Start;

    public ArrowRun this[int at] => new(Data, Start + at);

    public T Read<T>() where T : struct => MemoryMarshal.Cast<byte, T>(Data!.Buffers[1].Span)[Position];

    /// <summary>Returns the place of a string's bytes, or of a list's elements.</summary>
    public (int Start, int Count) ReadExtent() => Data!.DataType switch
    {
        FixedSizeListType list => (Position * list.ListSize, list.ListSize),
        LargeListType or LargeStringType or LargeBinaryType => checked(((int)Read<long>(), (int)(this[1].Read<long>() - Read<long>()))),
        _ => (Read<int>(), this[1].Read<int>() - Read<int>()),
    };

    public ArrowRun ReadElements()
    {
        (int start, int count) = ReadExtent();
        return new(Data!.Children[0], start, count);
    }

    /// <summary>Returns the dictionary's entry for an index, and any other value unchanged.</summary>
    public ArrowRun Decode()
    {
        if (Data?.DataType is not DictionaryType { IndexType: FixedWidthType index }) return this;
        if (IsNull) return new(null, 0);
        return new(Data.Dictionary, index.BitWidth switch
        {
            8 => Read<byte>(),
            16 => Read<ushort>(),
            32 => Read<int>(),
            _ => checked((int)Read<long>()),
        });
    }
}
