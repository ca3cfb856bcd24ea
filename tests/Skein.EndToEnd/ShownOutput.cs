using System.Globalization;
using System.Text;
using System.Text.RegularExpressions;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Compares the output that a page shows with the lines that its command or program has printed.</summary>
internal static partial class ShownOutput
{
    private const string Omitted = "...";
    private const string Number = @"-?\d[\d,]*(?:\.\d+)?";
    private const string Measurement = $@"{Number} ?(?:[µmn]?s|min|h|[kKMGT]?i?B|[A-Za-z]+/s)\b";

    // Processors round differently, and training magnifies that. Most scores lie between 0 and 1.
    private const double ScoreTolerance = 0.03, RelativeTolerance = 0.1;

    /// <summary>Returns the lines of all the outputs that a page shows for these blocks.</summary>
    public static string[] ListLines(IEnumerable<CodeBlock> blocks) =>
        [.. blocks.SelectMany(static block => block.Outputs).SelectMany(static output => output.Code.Split('\n'))];

    public static void AssertPrinted(string place, IEnumerable<string> shown, IReadOnlyCollection<string> printed)
    {
        string[] missing = [.. shown.Where(line => line.Trim() is not ("" or Omitted) && !printed.Any(other => Matches(line, other)))];
        Assert.True(missing.Length == 0, $"{place} shows:\n{string.Join('\n', missing)}\n\nbut printed:\n{string.Join('\n', printed)}");
    }

    /// <summary>Whether the lines are equal, apart from spaces, omitted text, times, sizes, speeds and rounding.</summary>
    public static bool Matches(string shown, string printed)
    {
        var pattern = new StringBuilder();
        List<double> expected = [];
        foreach (Match part in Part().Matches(CollapseSpaces(shown)))
        {
            if (part.Groups["decimal"].Success) expected.Add(Parse(part.Value));
            pattern.Append(ToPattern(part));
        }

        Match match = Regex.Match(CollapseSpaces(printed), $"^{pattern}$");
        IEnumerable<double> actual = match.Groups["decimal"].Captures.Select(static number => Parse(number.Value));
        return match.Success && expected.Zip(actual, IsClose).All(static isClose => isClose);
    }

    private static string ToPattern(Match part)
    {
        if (part.Value == Omitted) return ".*?";
        // A slow machine prints minutes as well as seconds.
        if (part.Groups["measurement"].Success) return $"{Measurement}(?: {Measurement})?";
        return part.Groups["decimal"].Success ? @"(?<decimal>-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?)" : Regex.Escape(part.Value);
    }

    private static bool IsClose(double shown, double printed) =>
        Math.Abs(shown - printed) <= (Math.Abs(shown) <= 1 ? ScoreTolerance : RelativeTolerance * Math.Abs(shown));

    private static double Parse(string number) => double.Parse(number, CultureInfo.InvariantCulture);

    private static string CollapseSpaces(string line) => Spaces().Replace(line.Trim(), " ");

    // A version, such as 2.10.0, is no decimal.
    [GeneratedRegex($@"\.\.\.|(?<measurement>{Measurement})|(?<![\d.])(?<decimal>-?\d+\.\d+(?:[eE][-+]?\d+)?)(?!\.?\d)|.")]
    private static partial Regex Part();

    [GeneratedRegex(@"\s+")]
    private static partial Regex Spaces();
}
