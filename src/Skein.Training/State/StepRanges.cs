using System.Globalization;

namespace Skein.Training.State;

/// <summary>A set of steps, counted from 1. As text, it is a list of inclusive ranges, such as <c>5:9,20:20</c>. Immutable.</summary>
internal sealed class StepRanges
{
    private readonly List<(long First, long Last)> ranges = [];

    /// <summary>Sorts ranges, and merges those that touch. Empty ones are dropped.</summary>
    public StepRanges(IEnumerable<(long First, long Last)> given)
    {
        foreach ((long first, long last) in given.Where(static range => range.First <= range.Last).Order())
        {
            if (ranges is [.., var previous] && first - 1 <= previous.Last) ranges[^1] = (previous.First, Math.Max(previous.Last, last));
            else ranges.Add((first, last));
        }
    }

    public static StepRanges None { get; } = new([]);

    public IReadOnlyList<(long First, long Last)> Ranges => ranges;

    public bool IsEmpty => ranges.Count == 0;

    /// <exception cref="FormatException">A part of the text is not a range.</exception>
    public static StepRanges Parse(string? text) => text is null ? None : new(text.Split(',').Select(ParseRange));

    public bool Contains(long step)
    {
        foreach ((long first, long last) in ranges)
        {
            if (step <= last) return step >= first;
        }

        return false;
    }

    public bool Contains(StepRanges other) => Union(other).ranges.SequenceEqual(ranges);

    public StepRanges Union(StepRanges other) => new(ranges.Concat(other.ranges));

    public StepRanges UpTo(long step) => new(ranges.Select(range => (range.First, Math.Min(range.Last, step))));

    public StepRanges After(long step) => new(ranges.Select(range => (Math.Max(range.First, step + 1), range.Last)));

    /// <summary>Returns the text that <see cref="Parse"/> reads; null for no steps.</summary>
    public string? Format() => IsEmpty ? null : string.Join(',', ranges.Select(static range => $"{range.First}:{range.Last}"));

    private static (long First, long Last) ParseRange(string text)
    {
        long[] ends = Array.ConvertAll(text.Split(':', StringSplitOptions.TrimEntries), ParseStep);
        if (ends is [>= 1 and var first, var last] && first <= last) return (first, last);
        throw new FormatException($"'{text}' is not a range FIRST:LAST with 1 <= FIRST <= LAST");

        static long ParseStep(string digits) =>
            long.TryParse(digits, NumberStyles.None, CultureInfo.InvariantCulture, out long step) ? step : 0;
    }
}
