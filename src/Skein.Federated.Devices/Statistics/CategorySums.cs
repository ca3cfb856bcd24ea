using System.Buffers.Binary;
using System.Text;
using System.Text.Json.Serialization;
using System.Text.Unicode;

namespace Skein.Federated.Devices.Statistics;

/// <summary>A sum with one block for each requested prefix of the categories' hashes. Known categories are left out.</summary>
/// <param name="Column">The column.</param>
/// <param name="Known">The categories that are in the vocabulary already.</param>
/// <param name="Depth">The length of the prefixes, in digits of <see cref="DigitBits"/> bits.</param>
/// <param name="Prefixes">The prefixes, without duplicates.</param>
internal abstract record CategorySum(string Column, IReadOnlyList<string> Known, int Depth, long[] Prefixes) : ColumnSum
{
    /// <summary>The size of a digit of a hash.</summary>
    public const int DigitBits = 10;

    /// <summary>The number of digits in a hash. Two of a thousand categories share all 40 bits once in two million vocabularies.</summary>
    public const int Digits = 4;

    /// <summary>The size of a fleet's digits after the first. Its few categories need only 34 bits, and a quarter of the counts.</summary>
    private const int ShortDigitBits = 8;

    /// <summary>Whether the digits are those of <see cref="SurveyAudience.Fleet"/>.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public bool HasShortDigits { get; init; }

    internal override long Length => (long)Prefixes.Length * BlockLength;

    internal abstract int BlockLength { get; }

    public override bool IsValid(bool hasNoise) => Depth is >= 0 and <= Digits && Prefixes.Distinct().Count() == Prefixes.Length;

    public override void AddTo(Span<long> sum, LocalColumns columns, double? unit)
    {
        HashSet<string> known = [.. Known];
        Dictionary<long, int> blocks = Prefixes.Index().ToDictionary(static one => one.Item, static one => one.Index);
        (KeyValuePair<string, int>[] counts, int maxPerRow) = columns.CategoriesOf(Column);
        foreach ((string category, int rows) in counts)
        {
            byte[] spelling = Encoding.UTF8.GetBytes(category);
            if (spelling.Length > StatisticsPlan.LongestCategory || known.Contains(category)) continue;
            if (!blocks.TryGetValue(PrefixOf(spelling, Depth), out int block)) continue;
            Add(sum.Slice(block * BlockLength, BlockLength), spelling, rows, unit / maxPerRow);
        }
    }

    /// <summary>Returns the first digits of a category's hash.</summary>
    protected long PrefixOf(ReadOnlySpan<byte> spelling, int depth) =>
        depth == 0 ? 0 : (long)(BinaryPrimitives.ReadUInt64BigEndian(SHA256.HashData(spelling)) >> (64 - CountBits(depth)));

    /// <summary>Returns the size of a prefix of so many digits.</summary>
    protected int CountBits(int depth) => HasShortDigits && depth > 0 ? DigitBits + ((depth - 1) * ShortDigitBits) : depth * DigitBits;

    protected abstract void Add(Span<long> block, byte[] spelling, int rows, double? unit);
}

/// <summary>Counts the rows under each prefix by the next digit of their category's hash.</summary>
internal sealed record HashCounts(string Column, IReadOnlyList<string> Known, int Depth, long[] Prefixes)
    : CategorySum(Column, Known, Depth, Prefixes)
{
    internal override int BlockLength => 1 << (CountBits(Depth + 1) - CountBits(Depth));

    public override bool IsValid(bool hasNoise) => Depth < Digits && base.IsValid(hasNoise);

    /// <summary>Returns the prefixes, one digit longer, whose count is at least <paramref name="threshold"/>.</summary>
    public List<(long Prefix, long Count)> Read(ReadOnlySpan<long> sum, double threshold)
    {
        List<(long, long)> frequent = [];
        for (int i = 0; i < sum.Length; i++)
        {
            if (sum[i] >= threshold) frequent.Add(((Prefixes[i / BlockLength] * BlockLength) + (i % BlockLength), sum[i]));
        }

        return frequent;
    }

    protected override void Add(Span<long> block, byte[] spelling, int rows, double? unit) =>
        block[(int)(PrefixOf(spelling, Depth + 1) % BlockLength)] += rows * (long)(unit ?? 1);
}

/// <summary>
/// Lets the rows under each prefix vote on every hexadecimal digit of their category, so that the majority spells it (Bassily et al.
/// 2017, "Practical locally private heavy hitters").
/// </summary>
internal sealed record SpellingVotes(string Column, IReadOnlyList<string> Known, int Depth, long[] Prefixes)
    : CategorySum(Column, Known, Depth, Prefixes)
{
    private const int End = 16, Symbols = 17, Places = (2 * StatisticsPlan.LongestCategory) + 1;

    internal override int BlockLength => Places * Symbols;

    // Exact votes under a shorter prefix would spell the rare categories in it too.
    public override bool IsValid(bool hasNoise) => (hasNoise || Depth == Digits) && base.IsValid(hasNoise);

    /// <summary>Returns the categories whose every digit has more than <paramref name="threshold"/> votes and whose hash fits.</summary>
    public List<string> Read(ReadOnlySpan<long> sum, double threshold)
    {
        List<string> categories = [];
        foreach ((int block, long prefix) in Prefixes.Index())
        {
            if (Spell(sum.Slice(block * BlockLength, BlockLength), threshold) is [_, ..] spelling && Utf8.IsValid(spelling)
                && PrefixOf(spelling, Depth) == prefix)
            {
                categories.Add(Encoding.UTF8.GetString(spelling));
            }
        }

        return categories;
    }

    protected override void Add(Span<long> block, byte[] spelling, int rows, double? unit)
    {
        int places = (2 * spelling.Length) + 1;
        long votes = rows * (long)(unit / Math.Sqrt(places) ?? 1);
        for (int place = 0; place < places; place++)
        {
            int symbol = place == places - 1 ? End : place % 2 == 0 ? spelling[place / 2] >> 4 : spelling[place / 2] & 15;
            block[(place * Symbols) + symbol] += votes;
        }
    }

    private static byte[]? Spell(ReadOnlySpan<long> block, double threshold)
    {
        var spelling = new byte[StatisticsPlan.LongestCategory + 1];
        for (int place = 0; place < Places; place++)
        {
            ReadOnlySpan<long> votes = block.Slice(place * Symbols, Symbols);
            int winner = 0;
            for (int symbol = 1; symbol < Symbols; symbol++) winner = votes[symbol] > votes[winner] ? symbol : winner;
            if (votes[winner] <= threshold) return null;
            if (winner == End) return place % 2 == 0 ? spelling[..(place / 2)] : null;
            spelling[place / 2] = (byte)((spelling[place / 2] << 4) | winner);
        }

        return null;
    }
}
