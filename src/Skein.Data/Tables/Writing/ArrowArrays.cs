using System.Buffers;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Text.Unicode;
using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Writing;

/// <summary>Copies cells straight into Arrow's buffers, which is several times as fast as its builders. NaN becomes null.</summary>
internal static class ArrowArrays
{
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static IArrowArray FromDoubles(ReadOnlySpan<double> cells) =>
        Build(DoubleType.Default, FindPresent(cells), MemoryMarshal.AsBytes(cells).ToArray());

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static IArrowArray FromNumbers<T>(IArrowType type, ReadOnlySpan<double> cells, Func<double, T> convert) where T : struct
    {
        Span<T> values = Allocate<T>(cells.Length, out byte[] buffer);
        for (int row = 0; row < cells.Length; row++) values[row] = convert(cells[row]);
        return Build(type, FindPresent(cells), buffer);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static IArrowArray FromBooleans(ReadOnlySpan<double> cells)
    {
        var bits = new byte[BitUtility.ByteCount(cells.Length)];
        for (int row = 0; row < cells.Length; row++) bits[row >> 3] |= (byte)((cells[row] != 0 ? 1 : 0) << (row & 7));
        return Build(BooleanType.Default, FindPresent(cells), bits);
    }

    /// <summary>Copies an array of <typeparamref name="T"/> or of its nullable. Only here, NaN remains a value.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static IArrowArray FromValues<T>(IArrowType type, System.Array array) where T : struct
    {
        var present = new Validity(array.Length);
        if (array is T[] plain) return Build(type, present, MemoryMarshal.AsBytes(plain.AsSpan()).ToArray());
        var cells = (T?[])array;
        Span<T> values = Allocate<T>(cells.Length, out byte[] buffer);
        for (int row = 0; row < cells.Length; row++)
        {
            if (cells[row] is { } value) values[row] = value;
            else present.Clear(row);
        }

        return Build(type, present, buffer);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static IArrowArray FromTexts(ReadOnlySpan<string?> cells, bool keepsEmpty)
    {
        var present = new Validity(cells.Length);
        Span<int> offsets = Allocate<int>(cells.Length + 1, out byte[] buffer);
        int characters = 0;
        foreach (string? text in cells) characters = checked(characters + (text?.Length ?? 0));
        var bytes = new byte[characters];
        for (int row = 0; row < cells.Length; row++)
        {
            ReadOnlySpan<char> text = cells[row];
            if (text.IsEmpty && (!keepsEmpty || cells[row] is null)) present.Clear(row);
            offsets[row + 1] = offsets[row] + text.Length;
            if (TryCopyShortAscii(text, bytes.AsSpan(offsets[row]))) continue;
            int written;
            while (Utf8.FromUtf16(text, bytes.AsSpan(offsets[row]), out _, out written) == OperationStatus.DestinationTooSmall)
            {
                System.Array.Resize(ref bytes, checked(2 * bytes.Length));
            }

            offsets[row + 1] = offsets[row] + written;
        }

        return Build(StringType.Default, present, buffer, bytes);
    }

    public static IArrowArray FromLists<T>(ReadOnlySpan<T[]?> cells, Func<T[], IArrowArray> encode)
    {
        var present = new Validity(cells.Length);
        Span<int> offsets = Allocate<int>(cells.Length + 1, out byte[] buffer);
        for (int row = 0; row < cells.Length; row++) offsets[row + 1] = checked(offsets[row] + (cells[row]?.Length ?? 0));
        var elements = new T[offsets[^1]];
        for (int row = 0; row < cells.Length; row++)
        {
            if (cells[row] is { } list) list.CopyTo(elements, offsets[row]);
            else present.Clear(row);
        }

        IArrowArray values = encode(elements);
        return new ListArray(new ListType(values.Data.DataType), cells.Length, new(buffer), values, present.Buffer, present.Nulls);
    }

    // The general encoder takes longer to start than such a text takes to copy.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static bool TryCopyShortAscii(ReadOnlySpan<char> text, Span<byte> bytes)
    {
        if (text.Length > 16 || text.Length > bytes.Length) return false;
        char all = default;
        for (int at = 0; at < text.Length; at++)
        {
            all |= text[at];
            bytes[at] = (byte)text[at];
        }

        return char.IsAscii(all);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static Validity FindPresent(ReadOnlySpan<double> cells)
    {
        var present = new Validity(cells.Length);
        for (int row = 0; row < cells.Length; row++)
        {
            if (double.IsNaN(cells[row])) present.Clear(row);
        }

        return present;
    }

    private static Span<T> Allocate<T>(int count, out byte[] buffer) where T : struct
    {
        buffer = new byte[checked(count * Unsafe.SizeOf<T>())];
        return MemoryMarshal.Cast<byte, T>(buffer.AsSpan());
    }

    private static IArrowArray Build(IArrowType type, Validity present, params byte[][] buffers) => ArrowArrayFactory.BuildArray(
        new(type, present.Length, present.Nulls, 0, [present.Buffer, .. buffers.Select(static bytes => new ArrowBuffer(bytes))]));

    /// <summary>The bitmap of the cells that are not null. An array without nulls needs none.</summary>
    private sealed class Validity(int length)
    {
        private byte[]? bits;

        public int Length => length;

        public int Nulls { get; private set; }

        public ArrowBuffer Buffer => bits is null ? ArrowBuffer.Empty : new(bits);

        public void Clear(int row)
        {
            bits ??= [.. Enumerable.Repeat(byte.MaxValue, BitUtility.ByteCount(length))];
            BitUtility.ClearBit(bits, row);
            Nulls++;
        }
    }
}
