using System.Buffers.Binary;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;

namespace Skein.Core.Compression.Codecs;

/// <summary>
/// A variable-length code for QSGD's quantization levels, which gives the shortest codes to numbers near zero. A number first becomes its
/// zigzag "ordinal": 0, -1, 1, -2, … become 0, 1, 2, 3, …. Consecutive ordinals form groups whose sizes are powers of two. A code is the
/// group's index in unary (that many zeros, then a one), followed by the ordinal's position in the group in binary.
/// </summary>
internal sealed class PrefixCode
{
    private const int LengthShift = 16;
    private const int TableBits = 12;
    private const int TableSize = 1 << TableBits;
    private const int MaxNumbersPerEntry = 6;
    private const int UsedShift = 8 * MaxNumbersPerEntry, CountShift = UsedShift + 8;

    private readonly Group[] groups;

    // The encoding table, indexed by a number's byte. An entry has the code in its low 16 bits, and the code's length above them.
    private readonly uint[] codeOfNumber = new uint[256];

    // The decoding table, indexed by the next 12 bits of the input. See TabulateWindows.
    private readonly ulong[] numbersOfWindow;

    private PrefixCode(int[] digitsOfGroups)
    {
        groups = new Group[digitsOfGroups.Length];
        int ordinal = 0;
        for (int zeros = 0; zeros < groups.Length; zeros++)
        {
            var group = new Group(zeros, digitsOfGroups[zeros], ordinal);
            groups[zeros] = group;
            for (uint place = 0; place < 1 << group.Digits; place++)
            {
                codeOfNumber[(byte)ToNumber(ordinal++)] = (1u << zeros) | (place << (zeros + 1)) | ((uint)group.Bits << LengthShift);
            }
        }

        LargestMagnitude = (ordinal - 1) / 2;
        numbersOfWindow = TabulateWindows();
    }

    /// <summary>Elias' gamma code (1975), whose codes take 1, 3, 3, 5, … bits. It suits numbers that are mostly zero.</summary>
    public static PrefixCode EliasGamma { get; } = new([0, 1, 2, 3, 4, 5, 6, 7]);

    /// <summary>Rice's code (1979) with one digit, whose codes take 2, 2, 3, 3, … bits. It suits a standard deviation of 1 to 3.</summary>
    public static PrefixCode Rice { get; } = new([1, 1, 1, 1, 1, 1, 1, 1]);

    /// <summary>The magnitude up to which every number has a code. Larger numbers must not be counted or written.</summary>
    public int LargestMagnitude { get; }

    /// <summary>Returns the number of bits that <paramref name="numbers"/> take.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public long CountBits(ReadOnlySpan<sbyte> numbers)
    {
        long bits = 0;
        int i = 0;
        for (; i <= numbers.Length - Vector512<sbyte>.Count; i += Vector512<sbyte>.Count)
        {
            var block = Vector512.Create(numbers[i..]);
            Vector512<byte> ordinals = ((block + block) ^ Vector512.LessThan(block, Vector512<sbyte>.Zero)).AsByte();
            // For each group, count the ordinals in it or beyond it, and add the bits by which its codes are longer than the previous
            // group's.
            int shorter = 0;
            foreach (Group group in groups)
            {
                ulong reached = Vector512.GreaterThanOrEqual(ordinals, Vector512.Create((byte)group.First)).ExtractMostSignificantBits();
                if (reached == 0) break;
                bits += BitOperations.PopCount(reached) * (group.Bits - shorter);
                shorter = group.Bits;
            }
        }

        for (; i < numbers.Length; i++) bits += codeOfNumber[(byte)numbers[i]] >> LengthShift;
        return bits;
    }

    /// <summary>Encodes the numbers.</summary>
    /// <returns>The bytes used.</returns>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public int Write(ReadOnlySpan<sbyte> numbers, Span<byte> target)
    {
        uint[] codes = codeOfNumber;
        ulong pending = 0;
        int pendingBits = 0, written = 0, i = 0;
        // Three codes and the pending bits fit in 64 bits. Storing all 64 every time avoids an unpredictable branch.
        for (; i <= numbers.Length - 3 && written <= target.Length - sizeof(ulong); i += 3)
        {
            uint a = codes[(byte)numbers[i]], b = codes[(byte)numbers[i + 1]], c = codes[(byte)numbers[i + 2]];
            int first = (int)(a >> LengthShift), both = first + (int)(b >> LengthShift);
            ulong code = (ushort)a | ((ulong)(ushort)b << first) | ((ulong)(ushort)c << both);
            pending |= code << pendingBits;
            pendingBits += both + (int)(c >> LengthShift);
            BinaryPrimitives.WriteUInt64LittleEndian(target[written..], pending);
            written += pendingBits >> 3;
            pending >>= pendingBits & ~7;
            pendingBits &= 7;
        }

        for (; i < numbers.Length; i++)
        {
            uint code = codes[(byte)numbers[i]];
            pending |= (ulong)(ushort)code << pendingBits;
            pendingBits += (int)(code >> LengthShift);
            for (; pendingBits >= 8; pendingBits -= 8, pending >>= 8) target[written++] = (byte)pending;
        }

        if (pendingBits > 0) target[written++] = (byte)pending;
        return written;
    }

    /// <summary>Decodes as many numbers as <paramref name="numbers"/> holds.</summary>
    /// <exception cref="InvalidDataException">The source is truncated, has trailing bytes, or holds a number that is too large.</exception>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Read(ReadOnlySpan<byte> source, Span<sbyte> numbers)
    {
        ulong[] table = numbersOfWindow;
        ulong window = 0;
        int windowBits = 0, position = 0;
        for (int i = 0; i < numbers.Length;)
        {
            if (position + sizeof(ulong) <= source.Length)
            {
                // Refilling every time spares an unpredictable branch. The bits of a partial byte are simply read again.
                window |= BinaryPrimitives.ReadUInt64LittleEndian(source[position..]) << windowBits;
                position += (63 - windowBits) >> 3;
                windowBits |= 56;
            }
            else
            {
                for (; position < source.Length && windowBits < 56; windowBits += 8) window |= (ulong)source[position++] << windowBits;
            }

            ulong entry = table[window & (TableSize - 1)];
            int bits = (byte)(entry >> UsedShift);
            if (bits > 0 && bits <= windowBits && i <= numbers.Length - sizeof(ulong))
            {
                // Store the whole entry. The bytes beyond its numbers are overwritten by the following numbers.
                MemoryMarshal.Write(MemoryMarshal.AsBytes(numbers[i..]), entry);
                i += (int)(entry >> CountShift);
                window >>= bits;
                windowBits -= bits;
                continue;
            }

            if (!TryReadOne(window, windowBits, out numbers[i], out bits))
            {
                throw new InvalidDataException($"the compressed payload is corrupt: quantization level {i} is truncated or too large");
            }

            i++;
            window >>= bits;
            windowBits -= bits;
        }

        long unused = windowBits + (8L * (source.Length - position));
        if (unused >= 8) throw new InvalidDataException($"the compressed payload has {unused / 8} unexpected trailing bytes");
    }

    private static sbyte ToNumber(int ordinal) => (sbyte)(ordinal % 2 == 0 ? ordinal / 2 : -((ordinal + 1) / 2));

    /// <summary>Decodes the code in the lowest bits of a window of input; returns false if the window holds no complete code.</summary>
    private bool TryReadOne(ulong window, int windowBits, out sbyte number, out int bits)
    {
        (number, bits) = (0, 0);
        int zeros = BitOperations.TrailingZeroCount(window);
        if (zeros >= groups.Length || groups[zeros].Bits > windowBits) return false;
        Group group = groups[zeros];
        int place = (int)(window >> (zeros + 1)) & ((1 << group.Digits) - 1);
        (number, bits) = (ToNumber(group.First + place), group.Bits);
        return true;
    }

    /// <summary>
    /// Builds the decoding table. For each 12-bit window, an entry holds the numbers that the window starts with (up to six, one a byte),
    /// then the bits that they use, then their count.
    /// </summary>
    private ulong[] TabulateWindows()
    {
        var table = new ulong[TableSize];
        for (uint window = 0; window < TableSize; window++)
        {
            int used = 0, count = 0;
            ulong numbers = 0;
            while (count < MaxNumbersPerEntry && TryReadOne(window >> used, TableBits - used, out sbyte number, out int bits))
            {
                numbers |= (ulong)(byte)number << (8 * count++);
                used += bits;
            }

            table[window] = numbers | ((ulong)used << UsedShift) | ((ulong)count << CountShift);
        }

        return table;
    }

    /// <summary>
    /// A range of ordinals, starting at <paramref name="First"/>, whose codes have the same unary prefix and the same number of binary
    /// digits.
    /// </summary>
    private readonly record struct Group(int Zeros, int Digits, int First)
    {
        public int Bits => Zeros + 1 + Digits;
    }
}
