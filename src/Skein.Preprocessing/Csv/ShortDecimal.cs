using System.Numerics;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// Parses a number of up to 15 digits, such as -12.345, with vector instructions. A loop over the digits would mispredict its exit in
/// nearly every cell, because their lengths vary.
/// </summary>
internal static class ShortDecimal
{
    private const int Lanes = 16;

    /// <summary>The powers of ten from 1 to 1e20, which a double holds exactly.</summary>
    public static ReadOnlySpan<double> Powers =>
        [1, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20];

    /// <summary>Parses a non-empty cell within <paramref name="text"/>. False means only that the general parser is needed.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static bool TryParse(ReadOnlySpan<char> text, int start, int length, char mark, out double value)
    {
        bool isShort = TryScan(text, start, length, mark, out long whole, out int decimals);
        value = whole / Powers[decimals] * (1 - (2 * (text[start] == '-' ? 1 : 0)));
        return isShort;
    }

    /// <summary>Like <see cref="TryParse"/>, but returns the digits as an integer without a sign, and how many follow the mark.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static bool TryScan(ReadOnlySpan<char> text, int start, int length, char mark, out long whole, out int decimals)
    {
        (whole, decimals) = (0, 0);
        if (!Ssse3.IsSupported || length > Lanes || start + length < Lanes) return false;

        // The cell is right-aligned in the lanes. Saturation turns characters above 255 into bytes that are neither digits nor marks.
        ReadOnlySpan<short> window = MemoryMarshal.Cast<char, short>(text.Slice(start + length - Lanes, Lanes));
        Vector128<byte> bytes = Sse2.PackUnsignedSaturate(Vector128.Create(window), Vector128.Create(window[8..]));
        int isNegative = text[start] == '-' ? 1 : 0, size = length - isNegative;
        Vector128<byte> inside = LanesAbove(Lanes - 1 - size), digits = (bytes - Vector128.Create((byte)'0')) & inside;
        uint others = Vector128.GreaterThan(digits, Vector128.Create((byte)9)).ExtractMostSignificantBits();
        uint marks = mark == 0 ? 0 : (Vector128.Equals(bytes, Vector128.Create((byte)mark)) & inside).ExtractMostSignificantBits();
        if (others != marks || (marks & (marks - 1)) != 0 || size - BitOperations.PopCount(marks) is 0 or Lanes) return false;

        // The digits before the mark move up over it. Then neighbors combine into numbers of two, four and eight digits.
        int markLane = 31 - BitOperations.LeadingZeroCount(marks);
        digits = Vector128.ConditionalSelect(LanesAbove(markLane), digits, Sse2.ShiftLeftLogical128BitLane(digits, 1));
        Vector128<short> twos = Ssse3.MultiplyAddAdjacent(digits, Vector128.Create((short)((1 << 8) | 10)).AsSByte());
        Vector128<int> fours = Sse2.MultiplyAddAdjacent(twos, Vector128.Create((1 << 16) | 100).AsInt16());
        Vector128<int> eights =
            Sse2.MultiplyAddAdjacent(Sse2.PackSignedSaturate(fours, fours), Vector128.Create((1 << 16) | 10_000).AsInt16());
        (whole, decimals) = ((eights[0] * 100_000_000L) + eights[1], (Lanes - 1 - markLane) & (Lanes - 1));
        return true;
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector128<byte> LanesAbove(int lane) =>
        Vector128.GreaterThan(Vector128<sbyte>.Indices, Vector128.Create((sbyte)lane)).AsByte();
}
