using System.Text;
using System.Text.Unicode;

namespace Skein.Federated.Devices.Statistics;

/// <summary>The kind of devices that answer a survey without noise. A coordinator stores it, because it shapes the queries.</summary>
internal enum SurveyAudience
{
    /// <summary>A few sites, or a simulation.</summary>
    Sites,

    /// <summary>Only in stored surveys, whose answers each fit into one request.</summary>
    EarlierDevices,

    /// <summary>Many devices, which get the shorter sums of this file.</summary>
    Fleet,
}

/// <summary>
/// Spells the category with each complete hash. All devices add the same bytes, so the sum divided by their number is the text. That takes
/// 27 integers instead of the 3,417 of <see cref="SpellingVotes"/>, but bears no noise.
/// </summary>
internal sealed record PackedSpelling(string Column, IReadOnlyList<string> Known, int Depth, long[] Prefixes)
    : CategorySum(Column, Known, Depth, Prefixes)
{
    private const int Devices = 0, Bytes = 1, FirstWord = 2, Words = StatisticsPlan.LongestCategory / sizeof(uint);

    internal override int BlockLength => FirstWord + Words;

    public override bool IsValid(bool hasNoise) => !hasNoise && Depth == Digits && base.IsValid(hasNoise);

    /// <summary>Returns the categories whose hash fits.</summary>
    public List<string> Read(ReadOnlySpan<long> sum)
    {
        List<string> categories = [];
        Span<uint> words = stackalloc uint[Words];
        foreach ((int index, long prefix) in Prefixes.Index())
        {
            ReadOnlySpan<long> block = sum.Slice(index * BlockLength, BlockLength);
            if (block[Devices] < 1) continue;
            for (int word = 0; word < Words; word++) words[word] = (uint)(block[FirstWord + word] / block[Devices]);
            int length = (int)Math.Clamp(block[Bytes] / block[Devices], 1, StatisticsPlan.LongestCategory);
            ReadOnlySpan<byte> spelling = MemoryMarshal.AsBytes(words)[..length];
            if (Utf8.IsValid(spelling) && PrefixOf(spelling, Depth) == prefix) categories.Add(Encoding.UTF8.GetString(spelling));
        }

        return categories;
    }

    protected override void Add(Span<long> block, byte[] spelling, int rows, double? unit)
    {
        Span<uint> words = stackalloc uint[Words];
        words.Clear();
        spelling.CopyTo(MemoryMarshal.AsBytes(words));
        block[Devices]++;
        block[Bytes] += spelling.Length;
        for (int word = 0; word < Words; word++) block[FirstWord + word] += words[word];
    }
}

/// <summary>One step of a <see cref="HistogramSearch"/>: the values in each of the equal parts of some buckets.</summary>
/// <param name="Column">The column.</param>
/// <param name="Starts">The first key of each bucket.</param>
/// <param name="Parts">The number of parts of a bucket.</param>
/// <param name="Width">The number of keys in a part.</param>
internal sealed record BucketCounts(string Column, int[] Starts, int Parts, int Width) : ColumnSum
{
    internal override long Length => (long)Starts.Length * Parts;

    public override bool IsValid(bool hasNoise) => !hasNoise && Parts > 0 && Width > 0;

    public override void AddTo(Span<long> sum, LocalColumns columns, double? unit)
    {
        for (int index = 0; index < sum.Length; index++)
        {
            long first = Starts[index / Parts] + ((long)Width * (index % Parts));
            sum[index] += CountBelow(first + Width) - CountBelow(first);
        }

        int CountBelow(long key) => columns.CountBelow(Column, HistogramSearch.ValueOf(key));
    }
}
