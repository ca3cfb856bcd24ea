using System.Runtime.InteropServices;

namespace Skein.Data.Storage.Lake;

/// <summary>
/// A set of integers in the portable 64-bit format of github.com/RoaringBitmap/RoaringFormatSpec. It stays compressed in memory. Immutable.
/// </summary>
internal sealed class RoaringBitmap
{
    private const int CookieWithoutRuns = 12346, CookieWithRuns = 12347;
    private const int ContainerBits = 16, LongestArray = 4096, BitsetWords = 4096, FewestWithOffsets = 4;

    private readonly Dictionary<long, Container> containers = [];

    /// <summary>Reads a bitmap from a seekable stream.</summary>
    /// <exception cref="InvalidDataException">The format is another.</exception>
    /// <exception cref="EndOfStreamException">The bitmap is truncated.</exception>
    public static RoaringBitmap Read(BinaryReader reader)
    {
        var bitmap = new RoaringBitmap();
        for (ulong buckets = reader.ReadUInt64(); buckets > 0; buckets--) bitmap.ReadBucket(reader);
        return bitmap;
    }

    public bool Contains(long value) => containers.GetValueOrDefault(value >> ContainerBits)?.Contains((ushort)value) == true;

    /// <summary>Lists the values lazily. They ascend unless the bitmap is damaged.</summary>
    public IEnumerable<long> Enumerate() => containers.OrderBy(static pair => pair.Key)
        .SelectMany(static pair => pair.Value.Enumerate(), static (pair, low) => (pair.Key << ContainerBits) + (ushort)low);

    private static ushort[] ReadWords(BinaryReader reader, long count)
    {
        if (count * sizeof(ushort) > reader.BaseStream.Length - reader.BaseStream.Position) throw new EndOfStreamException();
        var words = new ushort[count];
        reader.BaseStream.ReadExactly(MemoryMarshal.AsBytes(words.AsSpan()));
        return words;
    }

    private static Container ReadContainer(BinaryReader reader, bool isRuns, int cardinality)
    {
        if (isRuns)
        {
            ushort[][] runs = [.. ReadWords(reader, 2 * reader.ReadUInt16()).Chunk(2)];
            return new Runs(Array.ConvertAll(runs, static run => run[0]), Array.ConvertAll(runs, static run => run[1] + 1));
        }

        return cardinality <= LongestArray ? new Sorted(ReadWords(reader, cardinality)) : new Bitset(ReadWords(reader, BitsetWords));
    }

    // A bucket is a 32-bit bitmap of the values that share their upper half.
    private void ReadBucket(BinaryReader reader)
    {
        long upper = reader.ReadUInt32();
        uint cookie = reader.ReadUInt32();
        bool hasRuns = (ushort)cookie == CookieWithRuns;
        if (!hasRuns && cookie != CookieWithoutRuns) throw new InvalidDataException("it is not a Roaring bitmap");
        long count = hasRuns ? (cookie >> 16) + 1 : reader.ReadUInt32();
        byte[] runFlags = hasRuns ? reader.ReadBytes((int)(count + 7) / 8) : [];
        ushort[] header = ReadWords(reader, 2 * count);
        // The containers follow one another, so their offsets are not needed.
        if (!hasRuns || count >= FewestWithOffsets) reader.BaseStream.Position += count * sizeof(uint);
        for (int at = 0; at < count; at++)
        {
            bool isRuns = hasRuns && (runFlags[at / 8] & (1 << (at % 8))) != 0;
            containers[(upper << ContainerBits) + header[2 * at]] = ReadContainer(reader, isRuns, cardinality: header[(2 * at) + 1] + 1);
        }
    }

    private abstract class Container
    {
        public abstract bool Contains(ushort value);

        public abstract IEnumerable<int> Enumerate();
    }

    private sealed class Sorted(ushort[] values) : Container
    {
        public override bool Contains(ushort value) => Array.BinarySearch(values, value) >= 0;

        public override IEnumerable<int> Enumerate() => values.Select(static value => (int)value);
    }

    private sealed class Bitset(ushort[] words) : Container
    {
        public override bool Contains(ushort value) => (words[value / 16] & (1 << (value % 16))) != 0;

        public override IEnumerable<int> Enumerate() => Enumerable.Range(0, 1 << ContainerBits).Where(value => Contains((ushort)value));
    }

    private sealed class Runs(ushort[] starts, int[] lengths) : Container
    {
        public override bool Contains(ushort value)
        {
            int found = Array.BinarySearch(starts, value);
            int run = found >= 0 ? found : ~found - 1;
            return run >= 0 && value - starts[run] < lengths[run];
        }

        public override IEnumerable<int> Enumerate() => starts.SelectMany((start, run) => Enumerable.Range(start, lengths[run]));
    }
}
