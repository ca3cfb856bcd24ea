using System.Text.RegularExpressions;

namespace Skein.Jobs.Tuning.Space;

/// <summary>Reads the syntax of <see cref="SearchSpace.Parse"/>.</summary>
internal static partial class SpaceParser
{
    private const int MaxDimensions = 64, LongestText = 64 << 10, LongestShown = 80;

    // Whole numbers pass through doubles, and the widest range must not overflow.
    private const double LargestInteger = 1e15, LargestReal = 1e300;

    private const string Example = "learning-rate=log(1e-4,1e-1)";
    private const string Kinds = "uniform(LOW,HIGH), log(LOW,HIGH), int(LOW,HIGH), logint(LOW,HIGH) or choice(A,B,...)";

    private static readonly char[] Separators = [' ', '\t', '\r', '\n', ',', ';'];

    /// <exception cref="UsageException">The text is malformed.</exception>
    public static IReadOnlyList<Dimension> Parse(string text)
    {
        if (text.Length > LongestText) throw new UsageException($"--space has {text.Length} characters, and the limit is {LongestText}");
        List<Dimension> dimensions = [];
        for (string rest = text.TrimStart(Separators); rest.Length > 0;)
        {
            if (Entry().Match(rest) is not { Success: true } entry)
            {
                throw Error(rest, $"expected NAME=RANGE, as in {Example}; a range is {Kinds}");
            }

            Dimension dimension = Read(entry);
            if (dimensions.Any(known => JobOption.KeyOf(known.Name) == JobOption.KeyOf(dimension.Name)))
            {
                throw Error(entry.Value, $"{dimension.Name} has a range already: remove one");
            }

            dimensions.Add(dimension);
            if (dimensions.Count > MaxDimensions) throw new UsageException($"--space has more than {MaxDimensions} parameters");
            rest = rest[entry.Length..].TrimStart(Separators);
        }

        return dimensions.Count > 0 ? dimensions : throw new UsageException($"--space is empty: name a parameter, as in {Example}");
    }

    /// <summary>Returns whether a choice can be written without quotes.</summary>
    public static bool IsPlain(string text) => text.Length > 0 && text == text.Trim() && text.AsSpan().IndexOfAny("(),'\"") < 0;

    /// <summary>Returns the value of an unquoted choice.</summary>
    public static object Literal(string text) =>
        Usage.TryParseNumber(text, out long whole) ? whole
        : Usage.TryParseNumber(text, out double real) ? (object)real
        : bool.TryParse(text, out bool flag) ? flag
        : text;

    private static Dimension Read(Match entry)
    {
        (string name, string kind) = (entry.Groups["name"].Value, entry.Groups["kind"].Value);
        string[] arguments = [.. entry.Groups["argument"].Captures.Select(static capture => capture.Value.Trim())];
        if (kind is not ("choice" or "uniform" or "log" or "int" or "logint"))
        {
            throw Error(entry.Value, $"unknown range '{kind}'; use {Kinds}");
        }

        if (arguments.Contains("")) throw Error(entry.Value, "a value is missing");
        if (kind == "choice")
        {
            object[] values = [.. arguments.Select(static text => text[0] is '\'' or '"' ? text[1..^1] : Literal(text))];
            return values.CountBy(Dimension.Text).FirstOrDefault(static value => value.Value > 1).Key is { } repeated
                ? throw Error(entry.Value, $"{Shown(repeated)} is listed twice")
                : new ChoiceDimension(name, values);
        }

        (bool isWhole, bool isLog) = (kind is "int" or "logint", kind is "log" or "logint");
        double[] numbers = [.. arguments.Select((text, index) => Number(entry.Value, text, isWhole || index == 2))];
        if (numbers.Length < 2 || numbers.Length > (kind == "logint" ? 2 : 3)) throw Error(entry.Value, $"expected {kind}(LOW,HIGH)");
        (double low, double high, long? third) = (numbers[0], numbers[1], numbers.Length == 3 ? (long)numbers[2] : null);
        if (low >= high) throw Error(entry.Value, "the lower bound must be below the upper bound; for one value, use choice(VALUE)");
        if (isLog && low <= 0) throw Error(entry.Value, "a logarithmic range needs bounds above 0");
        if (third < (isWhole ? 1 : 2)) throw Error(entry.Value, isWhole ? "the step must be at least 1" : "it needs at least 2 points");
        return isWhole
            ? new IntegerDimension(name, (long)low, (long)high, third ?? 1, isLog)
            : new RealDimension(name, low, high, isLog, third);
    }

    private static double Number(string entry, string text, bool isWhole)
    {
        if (!Usage.TryParseNumber(text, out double number) || (isWhole && !double.IsInteger(number)))
        {
            throw Error(entry, $"'{Shown(text)}' is not a {(isWhole ? "whole" : "finite")} number");
        }

        double limit = isWhole ? LargestInteger : LargestReal;
        return Math.Abs(number) <= limit ? number : throw Error(entry, $"{Shown(text)} is beyond the limit of {Dimension.Text(limit)}");
    }

    private static UsageException Error(string entry, string problem) => new($"--space has '{Shown(entry.Trim())}': {problem}");

    private static string Shown(string text) =>
        string.Concat(text.Take(LongestShown).Select(static c => char.IsControl(c) ? ' ' : c)) + (text.Length > LongestShown ? "…" : "");

    [GeneratedRegex(
        """
        \A-*(?<name>[\p{L}_][\w.-]*) \s*=\s* (?<kind>\w{1,32}) \s*\(
        (?<argument>(?>\s*'[^'\p{Cc}]*'\s*|\s*"[^"\p{Cc}]*"\s*|(?:[^(),'"\p{Cc}]|[\t\r\n])*))
        (?:,(?<argument>(?>\s*'[^'\p{Cc}]*'\s*|\s*"[^"\p{Cc}]*"\s*|(?:[^(),'"\p{Cc}]|[\t\r\n])*)))* \)
        """,
        RegexOptions.IgnorePatternWhitespace)]
    private static partial Regex Entry();
}
