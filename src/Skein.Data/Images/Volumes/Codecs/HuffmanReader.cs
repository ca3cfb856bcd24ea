namespace Skein.Data.Images.Volumes.Codecs;

/// <summary>Reads the differences of a lossless JPEG scan, up to the next marker (ITU-T T.81, H.1.2.2).</summary>
internal ref struct HuffmanReader(ReadOnlySpan<byte> coded)
{
    private const int LargestCategory = 16;

    private readonly ReadOnlySpan<byte> coded = coded;

    // The next bit is the highest.
    private ulong buffer;
    private int buffered, position;

    public int Read(HuffmanTable table)
    {
        if (buffered < HuffmanTable.LongestCode + LargestCategory) Refill();
        (int category, int length) = table.Find(Peek(HuffmanTable.LongestCode));
        Drop(length);
        if (category > LargestCategory) throw FrameReader.Invalid("Huffman table");
        if (category == LargestCategory) return 1 << 15;
        if (category == 0) return 0;

        int value = Peek(category);
        Drop(category);
        bool isPositive = value >> (category - 1) == 1;
        return isPositive ? value : value + 1 - (1 << category);
    }

    /// <summary>Checks that only padding is left, since most damage changes the number of codes. Returns the bytes read.</summary>
    public int Finish()
    {
        Refill();
        Drop(buffered % 8);
        bool isPadding = buffered == 0 || (buffered == 8 && Peek(8) is 0 or 0xFF);
        if (!isPadding) throw FrameReader.Overlong();
        return position;
    }

    private readonly int Peek(int bits) => (int)(buffer >> (64 - bits));

    private void Drop(int bits)
    {
        if (bits > buffered) throw FrameReader.Truncated();
        buffer <<= bits;
        buffered -= bits;
    }

    private void Refill()
    {
        while (buffered <= 56 && position + 1 < coded.Length)
        {
            // 0xFF starts a marker, unless a zero follows it.
            byte next = coded[position];
            if (next == 0xFF && coded[position + 1] != 0) return;
            position += next == 0xFF ? 2 : 1;
            buffer |= (ulong)next << (56 - buffered);
            buffered += 8;
        }
    }
}

/// <summary>A canonical Huffman code, whose codes of one length are consecutive numbers (ITU-T T.81, annex C).</summary>
internal sealed class HuffmanTable
{
    public const int LongestCode = 16;

    // For each length: the number after its last code, and the distance from a code to its place among the symbols.
    private readonly (int End, int Offset)[] lengths = new (int, int)[LongestCode + 1];
    private readonly byte[] symbols;

    public HuffmanTable(ref FrameReader segment)
    {
        int code = 0;
        int total = 0;
        for (int length = 1; length <= LongestCode; length++)
        {
            int count = segment.ReadByte();
            code = (code << 1) + count;
            total += count;
            if (code > 1 << length) throw FrameReader.Invalid("Huffman table");
            lengths[length] = (code, total - code);
        }

        symbols = segment.Read(total).ToArray();
    }

    /// <summary>Finds the code with which 16 bits start.</summary>
    public (int Symbol, int Length) Find(int bits)
    {
        for (int length = 1; length <= LongestCode; length++)
        {
            int code = bits >> (LongestCode - length);
            if (code < lengths[length].End) return (symbols[code + lengths[length].Offset], length);
        }

        throw FrameReader.Invalid("Huffman code");
    }
}
