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

    // A small loss must keep its magnitude, but a probability near 0 need not.
    private const double SmallNumberShare = 0.25, MinTolerance = 0.005;

    // A score moves by a whole row at a time. Three rows may differ, and the half allows for the rounding of the printed score.
    private const double RowTolerance = 3.5;

    /// <summary>Returns the lines of all the outputs that a page shows for these blocks.</summary>
    public static string[] ListLines(IEnumerable<CodeBlock> blocks) =>
        [.. blocks.SelectMany(static block => block.Outputs).SelectMany(static output => output.Code.Split('\n'))];

    public static void AssertPrinted(string place, IEnumerable<string> shown, IReadOnlyCollection<string> printed)
    {
        string[] missing = [.. FindMissing(shown, printed)];
        Assert.True(missing.Length == 0, $"{place} shows:\n{string.Join('\n', missing)}\n\nbut printed:\n{string.Join('\n', printed)}");
    }

    /// <summary>Returns the shown lines that match no printed line.</summary>
    public static IEnumerable<string> FindMissing(IEnumerable<string> shown, IReadOnlyCollection<string> printed)
    {
        double scoreTolerance = ScoreTolerance;
        foreach (string line in shown.Select(CollapseSpaces))
        {
            // A table of scores starts with its number of rows, and ends at an empty line or with its block.
            Match heading = ScoreHeading().Match(line);
            if (heading.Success) scoreTolerance = Math.Max(ScoreTolerance, RowTolerance / Parse(heading.Groups["rows"].Value));
            if (line == "") scoreTolerance = ScoreTolerance;

            if (line is not ("" or Omitted) && !printed.Any(other => Matches(line, other, scoreTolerance))) yield return line;
        }
    }

    /// <summary>Whether the lines are equal, apart from spaces, omitted text, times, sizes, speeds and rounding.</summary>
    private static bool Matches(string shown, string printed, double scoreTolerance)
    {
        var pattern = new StringBuilder();
        List<double> expected = [];
        foreach (Match part in Part().Matches(shown))
        {
            if (part.Groups["decimal"].Success) expected.Add(Parse(part.Value));
            pattern.Append(ToPattern(part));
        }

        Match match = Regex.Match(CollapseSpaces(printed), $"^{pattern}$");
        IEnumerable<double> actual = match.Groups["decimal"].Captures.Select(static number => Parse(number.Value));
        return match.Success && expected.Zip(actual).All(pair => IsClose(pair.First, pair.Second, scoreTolerance));
    }

    private static string ToPattern(Match part)
    {
        if (part.Value == Omitted) return ".*?";
        // A slow machine prints minutes as well as seconds.
        if (part.Groups["measurement"].Success) return $"{Measurement}(?: {Measurement})?";
        return part.Groups["decimal"].Success ? @"(?<decimal>-?\d+(?:\.\d+)?(?:[eE][-+]?\d+)?)" : Regex.Escape(part.Value);
    }

    private static bool IsClose(double shown, double printed, double scoreTolerance)
    {
        double size = Math.Abs(shown);
        double tolerance = size > 1 ? RelativeTolerance * size : Math.Clamp(SmallNumberShare * size, MinTolerance, scoreTolerance);
        return Math.Abs(shown - printed) <= tolerance;
    }

    private static double Parse(string number) => double.Parse(number, CultureInfo.InvariantCulture);

    private static string CollapseSpaces(string line) => Spaces().Replace(line.Trim(), " ");

    // A version, such as 2.10.0, is no decimal.
    [GeneratedRegex($@"\.\.\.|(?<measurement>{Measurement})|(?<![\d.])(?<decimal>-?\d+\.\d+(?:[eE][-+]?\d+)?)(?!\.?\d)|.")]
    private static partial Regex Part();

    [GeneratedRegex(@"^(?<rows>\d[\d,]*) held-out rows model")]
    private static partial Regex ScoreHeading();

    [GeneratedRegex(@"\s+")]
    private static partial Regex Spaces();
}
