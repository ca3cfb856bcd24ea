namespace Skein.Core.Units;

/// <summary>Parses and formats sizes, durations and bandwidths. Numbers are unsigned, and directly followed by their unit.</summary>
internal static class Quantity
{
    // The first matching suffix counts, so longer suffixes come first.
    private static readonly (string Suffix, double Factor)[] Sizes =
        [("TiB", 1L << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

    private static readonly (string Suffix, double Factor)[] Durations = [("us", 1e-6), ("ms", 1e-3), ("min", 60), ("s", 1)];

    private static readonly (string Suffix, double Factor)[] Rates = [("Gbit", 1e9), ("Mbit", 1e6), ("Kbit", 1e3), ("bit", 1)];

    /// <summary>Parses a size in B, KiB, MiB, GiB or TiB, such as <c>1.5GiB</c>. Case matters: <c>b</c> usually means bits.</summary>
    /// <returns>The number of bytes, rounded down; null if the text is invalid or the size overflows.</returns>
    public static long? ParseBytes(string text) =>
        Parse(text, Sizes, StringComparison.Ordinal) is < long.MaxValue and var bytes ? (long)bytes : null;

    /// <summary>Parses a duration in us, ms, s or min, such as <c>20ms</c>.</summary>
    /// <returns>The number of seconds; null if the text is invalid.</returns>
    public static double? ParseSeconds(string text) => Parse(text, Durations, StringComparison.OrdinalIgnoreCase);

    /// <summary>Parses a bandwidth in bit, Kbit, Mbit or Gbit per second (powers of 1000), such as <c>100Mbit</c>.</summary>
    /// <returns>The number of bytes per second; null if the text is invalid.</returns>
    public static double? ParseBytesPerSecond(string text) => Parse(text, Rates, StringComparison.OrdinalIgnoreCase) / 8;

    /// <summary>Formats a size for display, in KiB, MiB or GiB.</summary>
    public static string FormatBytes(double bytes) => bytes switch
    {
        >= 1L << 30 => string.Create(CultureInfo.InvariantCulture, $"{bytes / (1L << 30):0.00} GiB"),
        >= 1L << 20 => string.Create(CultureInfo.InvariantCulture, $"{bytes / (1L << 20):0} MiB"),
        _ => string.Create(CultureInfo.InvariantCulture, $"{bytes / (1L << 10):0} KiB"),
    };

    /// <summary>Parses a duration that may be long, such as <c>10m</c> or <c>2h</c>, to seconds. A bare number is in seconds.</summary>
    internal static double? ParseTimeLimit(string text) =>
        Parse(text, [.. Durations, ("m", 60), ("h", 3600), ("", 1)], StringComparison.OrdinalIgnoreCase);

    /// <summary>Parses a count in powers of 1000, such as <c>500K</c>, <c>20M</c>, <c>1.5B</c> or <c>4e8</c>.</summary>
    internal static double? ParseCount(string text) =>
        double.TryParse(text, NumberStyles.Float, CultureInfo.InvariantCulture, out double bare)
            ? bare
            : Parse(text, [("K", 1e3), ("M", 1e6), ("B", 1e9), ("G", 1e9), ("T", 1e12)], StringComparison.OrdinalIgnoreCase);

    private static double? Parse(string text, (string Suffix, double Factor)[] units, StringComparison comparison)
    {
        foreach ((string suffix, double factor) in units)
        {
            if (!text.EndsWith(suffix, comparison)) continue;
            ReadOnlySpan<char> digits = text.AsSpan(0, text.Length - suffix.Length);
            return double.TryParse(digits, NumberStyles.AllowDecimalPoint, CultureInfo.InvariantCulture, out double number)
                && double.IsFinite(number)
                ? number * factor
                : null;
        }

        return null;
    }
}
