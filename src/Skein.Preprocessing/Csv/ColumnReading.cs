using System.Text.Json.Serialization;

namespace Skein.Preprocessing.Csv;

/// <summary>The notation of one column in a model's training data, and the rules for cells that are written differently.</summary>
/// <param name="Name">The column.</param>
internal sealed record ColumnReading(string Name)
{
    /// <summary>The problem of a number in a column that can only hold fractions, after training on percentages.</summary>
    public static Disagreement LostPercentSign { get; } =
        new("has no percent sign and looks like a fraction, but the training data had percentages: write 0.12 as 12%", true);

    /// <summary>The decimal mark, if the text had commas or the mark was stated.</summary>
    public char? DecimalMark { get; init; }

    /// <summary>The currency and percent signs of the numbers, or null.</summary>
    public string? Signs { get; init; }

    /// <summary>Any other currency or unit of the numbers, or null.</summary>
    public ColumnUnit? Unit { get; init; }

    /// <summary>Whether the numbers were fractions from -1 to 1.</summary>
    public bool IsFraction { get; init; }

    /// <summary>If all numbers were percentages, the magnitude up to which a plain number may be their fraction; otherwise 0.</summary>
    public double FractionLimit { get; init; }

    /// <summary>Whether the numbers reached 1000, so that 1.522 in new data may have a thousands mark.</summary>
    public bool HasThousands { get; init; }

    /// <summary>The words, such as <c>unknown</c>, that stood for missing numbers or dates; or null.</summary>
    public IReadOnlyList<string>? GapWords { get; init; }

    /// <summary>Whether the numbers were times of day or durations. Only then is a cell such as 12:30 a number.</summary>
    public bool HasTimes { get; init; }

    /// <summary>Whether the column had times of day, and none with an offset from UTC.</summary>
    public bool HasClockTimes { get; init; }

    /// <summary>Whether it is recorded that no date had an offset from UTC. Otherwise a new time with one is converted to UTC.</summary>
    public bool LacksOffsets { get; init; }

    /// <summary>The least offset from UTC in minutes, if every time had one.</summary>
    public int? MinOffset { get; init; }

    /// <summary>The greatest offset from UTC in minutes, if every time had one.</summary>
    public int? MaxOffset { get; init; }

    /// <summary>Whether a column whose encoder does not mark missing values had some.</summary>
    public bool HasMissing { get; init; }

    /// <summary>The words such as NA that were values in the column. Null if a category has none, or they were not recorded.</summary>
    public IReadOnlyList<string>? Words { get; init; }

    /// <summary>Such words among the model's categories or classes, for a model that records no <see cref="Words"/>.</summary>
    [JsonIgnore]
    public IReadOnlyList<string>? LearnedWords { get; init; }

    /// <summary>Returns whether a word that usually stands for a missing value is a value in this column.</summary>
    public bool Knows(ReadOnlySpan<char> word) => Has(Words, word) || Has(LearnedWords, word);

    /// <summary>Returns whether a cell is one of some <see cref="GapWords"/>, in any letter case.</summary>
    public static bool IsGap(IReadOnlyList<string>? words, ReadOnlySpan<char> cell) =>
        Has(words, CellText.Unpad(cell), StringComparison.OrdinalIgnoreCase);

    /// <summary>Compares the currency or percent sign of a number, or 0 if it has none, with those of the training data.</summary>
    public Disagreement? CheckNumber(double value, char sign)
    {
        if (sign == 0)
        {
            bool mayBeFraction = Math.Abs(value) is > 0 and < 1 && (FractionLimit == 0 || Math.Abs(value) <= FractionLimit);
            return Signs == "%" && mayBeFraction
                ? new("has fractions without the percent sign of the training data, where 12% is 12; write 0.12 as 12%", false)
                : null;
        }

        if (sign == '%' && IsFraction) return new("is a percentage, but the training data had fractions: write 12% as 0.12", true);
        return Signs?.Contains(sign) == false ? new($"is in {sign}, but the training data was in {Signs}: convert the column", true) : null;
    }

    /// <summary>Moves a time into the time zone of the training data.</summary>
    /// <param name="seconds">The time, read as UTC if it has no offset.</param>
    /// <param name="offset">The time's own offset in minutes, or null.</param>
    public Disagreement? CheckTime(ref double seconds, int? offset)
    {
        if (offset is { } minutes) return minutes == 0 ? null : CheckOffset(ref seconds, minutes);
        if (MinOffset != MaxOffset)
        {
            string offsets = $"from {FormatOffset(MinOffset)} to {FormatOffset(MaxOffset)}";
            return new($"has no offset from UTC, but the training data had several, {offsets}: add the offset", true);
        }

        seconds -= 60 * (MinOffset ?? 0);
        return null;
    }

    /// <summary>Formats an offset from UTC as in ISO 8601.</summary>
    public static string FormatOffset(int? minutes) =>
        (minutes < 0 ? "-" : "+") + TimeSpan.FromMinutes(minutes ?? 0).ToString(@"hh\:mm", CultureInfo.InvariantCulture);

    private Disagreement? CheckOffset(ref double seconds, int minutes)
    {
        if (!HasClockTimes)
        {
            // Dates without a time are days of the local calendar.
            if (LacksOffsets) seconds += 60 * minutes;
            return null;
        }

        const string Remedy = "remove the offsets if it had local times, or convert the column to UTC if it had UTC";
        return LacksOffsets
            ? new($"has an offset from UTC, but the training data had none: {Remedy}", true)
            : new($"has offsets from UTC, so its times are converted to UTC, but the training data had none: {Remedy}", false);
    }

    private static bool Has(IReadOnlyList<string>? words, ReadOnlySpan<char> word, StringComparison comparison = StringComparison.Ordinal)
    {
        for (int at = 0; at < words?.Count; at++)
        {
            if (word.Equals(words[at], comparison)) return true;
        }

        return false;
    }
}

/// <summary>A way in which a cell is written differently from the training data.</summary>
/// <param name="Problem">The difference and its remedy: it follows the cell if that is refused, and otherwise the column's name.</param>
/// <param name="IsRefused">Whether the cell is certain to be misread.</param>
internal readonly record struct Disagreement(string Problem, bool IsRefused);
