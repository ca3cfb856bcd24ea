using Skein.Core.Numerics;

namespace Skein.Data.Tables.Inference;

/// <summary>
/// Finds different strings that are the same number, such as the versions 1.1 and 1.10. Beyond a capacity of distinct numbers, it checks
/// those whose hashes start with zeros. The result does not depend on the order of the cells.
/// </summary>
internal sealed class NumberSpellings(int capacity) : IMergeable
{
    private const ulong Several = 0;

    // The hash of each number's text.
    private readonly Dictionary<double, ulong> spellings = [];
    private int level;

    /// <summary>Returns the smallest number that has several spellings, or null.</summary>
    public double? FindShared() => spellings.Where(static pair => pair.Value == Several).Min(static pair => (double?)pair.Key);

    public void Add(Cells cells, int count)
    {
        for (int row = 0; row < count; row++)
        {
            ReadOnlySpan<char> text = cells.TextOf(row).Trim();
            if (!cells.Numbers.TryParse(text, out double number) || !double.IsFinite(number)) continue;
            // Rounded measurements have both 0.0 and -0.0.
            Add(number + 0.0, DistinctSample.HashText(text.TrimStart('-')));
        }
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(level);
        writer.Write(spellings.Count);
        foreach ((double number, ulong spelling) in spellings)
        {
            writer.Write(number);
            writer.Write(spelling);
        }
    }

    public void Merge(BinaryReader other)
    {
        Thin(Math.Max(level, other.ReadInt32()));
        for (int count = other.ReadInt32(); count > 0; count--) Add(other.ReadDouble(), other.ReadUInt64());
    }

    private void Add(double number, ulong spelling)
    {
        if (!IsSampled(number)) return;
        if (!spellings.TryAdd(number, spelling) && spellings[number] != spelling) spellings[number] = Several;
        while (spellings.Count > capacity) Thin(level + 1);
    }

    private void Thin(int zeros)
    {
        level = zeros;
        foreach (double number in spellings.Keys.Where(number => !IsSampled(number))) spellings.Remove(number);
    }

    private bool IsSampled(double number) => SplitMix64.Hash(BitConverter.DoubleToUInt64Bits(number)) <= ulong.MaxValue >> level;
}
