using System.Globalization;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// A batch's text cells in one column, parsed without losing their spelling. Each has a code of one to eight bytes. Its low five bits are
/// the decimals of a plain number such as -12.50, followed by its sign and its digits; or else <see cref="Entry"/>, followed by whether the
/// cell is missing and by the index of its text in a dictionary. Immutable.
/// </summary>
/// <param name="bytes">A <see cref="Header"/>, the bounds of the dictionary's entries, their characters, the codes and padding.</param>
internal sealed class PackedCells(byte[] bytes)
{
    public const int Entry = 31, Flag = 32, Shift = 6, Missing = Entry | Flag;

    // The signed power of ten for the low six bits of a code.
    private static readonly double[] Divisors = [.. Enumerable.Range(0, 1 << Shift).Select(static low =>
        (low & Entry) < ShortDecimal.Powers.Length ? ShortDecimal.Powers[low & Entry] * (low < Flag ? 1 : -1) : double.NaN)];

    private readonly Header header = MemoryMarshal.Read<Header>(bytes);

    public byte[] Bytes => bytes;

    public int Entries => header.Entries;

    /// <summary>Whether all plain numbers are integers, and some may be too long for a double.</summary>
    public bool MayHaveLongIntegers => header.Width == sizeof(long) && (header.Kinds & ~(1 | (1 << Entry))) == 0;

    private bool HasEntries => (header.Kinds & (1 << Entry)) != 0;

    public Cells ToCells(NumberParser parser) => new(null, TextOf, parser)
    {
        Packed = this,
        TryParseAll = values => TryParseNumbers(parser, values),
        Written = header.HasMissingWords ? row => IsNumber(row) ? TextOf(row) : EntryAt((int)(CodeAt(row) >> Shift)) : null,
    };

    public bool IsNumber(int row) => (CodeAt(row) & Entry) != Entry;

    /// <summary>Whether a parser reads the plain numbers as they were packed.</summary>
    public bool Suits(NumberParser parser) => (header.Kinds & ~(1 | (1 << Entry))) == 0 || header.Mark == parser.Mark;

    /// <summary>Returns the numbers of decimals that occur, as a set of bits.</summary>
    /// <param name="isSkipped">The rows to leave out, or null.</param>
    /// <param name="numbers">Receives the plain numbers, and NaN for the other rows.</param>
    /// <param name="entries">Receives how often each entry occurs, and its first row. Missing cells count for entry 0.</param>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public int Tally(bool[]? isSkipped, Span<double> numbers, Span<(int Row, int Times)> entries)
    {
        Decode(numbers);
        if (isSkipped is null && !HasEntries) return header.Kinds;
        int decimals = 0;
        for (int row = 0; row < numbers.Length; row++)
        {
            long code = CodeAt(row);
            if (isSkipped is not null && isSkipped[row]) numbers[row] = double.NaN;
            else if ((code & Entry) != Entry) decimals |= 1 << (int)(code & Entry);
            else if (entries[IndexOf(code)].Times++ == 0) entries[IndexOf(code)].Row = row;
        }

        return decimals;
    }

    /// <summary>Numbers the distinct cells, and returns each row's number and the first row of each.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public (int[] Codes, List<int> FirstRows) Factorize()
    {
        (int[] codes, int[] ofEntry) = (new int[header.Count], new int[Entries]);
        Dictionary<long, int> ofNumber = [];
        List<int> firstRows = new(Entries);
        for (int row = 0; row < codes.Length; row++)
        {
            long code = CodeAt(row);
            ref int known = ref (code & Entry) == Entry
                ? ref ofEntry[IndexOf(code)]
                : ref CollectionsMarshal.GetValueRefOrAddDefault(ofNumber, code, out _);
            if (known == 0)
            {
                firstRows.Add(row);
                known = firstRows.Count;
            }

            codes[row] = known - 1;
        }

        return (codes, firstRows);
    }

    /// <summary>Returns the distinct words, such as NA, that were read as missing.</summary>
    public IEnumerable<string> ListMissingWords()
    {
        if (!header.HasMissingWords) return [];
        var isMissing = new bool[Entries];
        for (int row = 0; row < header.Count; row++)
        {
            long code = CodeAt(row);
            if ((code & Missing) == Missing) isMissing[code >> Shift] = true;
        }

        return Enumerable.Range(1, Entries - 1).Where(index => isMissing[index]).Select(index => EntryAt(index).ToString());
    }

    private static int IndexOf(long code) => (code & Flag) == 0 ? (int)(code >> Shift) : 0;

    // Entries become NaN.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Decode(Span<double> numbers)
    {
        (int width, long mask) = (header.Width, -1L >>> (-8 * header.Width));
        ref byte next = ref bytes.AsSpan(header.CodesAt, (numbers.Length * width) + sizeof(long))[0];
        ref double divisors = ref Divisors[0];
        for (int row = 0; row < numbers.Length; row++, next = ref Unsafe.Add(ref next, width))
        {
            long code = Unsafe.ReadUnaligned<long>(ref next) & mask, digits = code >> Shift;
            double power = Unsafe.Add(ref divisors, (nint)(code & (Entry | Flag))), rounded = digits, value = rounded / power;
            // With its remainder, a quotient is within 2^-50 ulp; one of up to 20 decimals is a tie, or over 2^-48 ulp from one.
            if (digits > 1L << 53) value += (Math.FusedMultiplyAdd(-value, power, rounded) + (digits - (long)rounded)) / power;
            numbers[row] = value;
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private long CodeAt(int row) =>
        MemoryMarshal.Read<long>(bytes.AsSpan(header.CodesAt + (row * header.Width), sizeof(long))) & (-1L >>> (-8 * header.Width));

    private ReadOnlySpan<char> EntryAt(int index)
    {
        ReadOnlySpan<int> bounds = MemoryMarshal.Cast<byte, int>(bytes.AsSpan(Unsafe.SizeOf<Header>()));
        return MemoryMarshal.Cast<int, char>(bounds[(Entries + 1)..])[bounds[index]..bounds[index + 1]];
    }

    private ReadOnlySpan<char> TextOf(int row)
    {
        long code = CodeAt(row);
        int decimals = (int)(code & Entry);
        if (decimals == Entry) return EntryAt(IndexOf(code));
        string digits = (code >> Shift).ToString(CultureInfo.InvariantCulture).PadLeft(decimals + 1, '0');
        string sign = (code & Flag) == 0 ? "" : "-";
        return decimals == 0 ? sign + digits : string.Concat(sign, digits.AsSpan(..^decimals), [header.Mark], digits.AsSpan(^decimals..));
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private bool TryParseNumbers(NumberParser parser, double[] values)
    {
        if (!Suits(parser)) return false;
        var entries = new double[Entries];
        for (int index = 0; index < entries.Length; index++)
        {
            if (CellConverter.ReadNumber(EntryAt(index), parser, out entries[index]) is not null) return false;
        }

        Decode(values);
        for (int row = 0; HasEntries && row < values.Length; row++)
        {
            if (double.IsNaN(values[row])) values[row] = entries[IndexOf(CodeAt(row))];
        }

        return true;
    }

    /// <summary>The width and the offset of the codes are in bytes. Kinds has a bit for each value of their low five bits.</summary>
    internal readonly record struct Header(int Count, int Entries, int Width, int CodesAt, int Kinds, char Mark, bool HasMissingWords);
}
