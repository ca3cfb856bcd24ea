namespace Skein.Collectives.Recording;

/// <summary>The range of steps to trace.</summary>
/// <param name="First">The first step. Each process counts its steps from 1.</param>
/// <param name="Last">The last step, inclusive.</param>
internal readonly record struct TraceSteps(long First, long Last)
{
    private const string Prefix = "steps=";
    private const string Between = "..";

    /// <summary>All steps.</summary>
    public static TraceSteps All { get; } = new(1, long.MaxValue);

    /// <summary>Parses a range such as <c>steps=100..120</c>.</summary>
    /// <exception cref="FormatException">The text is not a step range.</exception>
    public static TraceSteps Parse(string text)
    {
        string[] ends = text.StartsWith(Prefix, StringComparison.Ordinal) ? text[Prefix.Length..].Split(Between) : [];
        return ends.Length == 2 && Read(ends[0]) is { } first and >= 1 && Read(ends[1]) is { } last && last >= first
            ? new TraceSteps(first, last)
            : throw new FormatException($"'{text}' is not a step range: write steps=A..B, counting from 1, as in steps=100..120");
    }

    /// <summary>Tells whether a step is in the range.</summary>
    public bool Contains(long step) => step >= First && step <= Last;

    /// <summary>Formats the range as <see cref="Parse"/> expects it.</summary>
    public override string ToString() => string.Create(CultureInfo.InvariantCulture, $"{Prefix}{First}{Between}{Last}");

    private static long? Read(string number) =>
        long.TryParse(number, NumberStyles.None, CultureInfo.InvariantCulture, out long value) ? value : null;
}
