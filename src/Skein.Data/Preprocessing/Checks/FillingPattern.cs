using System.Globalization;
using Skein.Data.Prediction;

namespace Skein.Data.Preprocessing.Checks;

/// <summary>
/// Recognizes a column that is filled in only for some outcomes, such as the lifeboat of a survivor. A regression has two outcomes: its
/// commonest value, such as a claim of 0, and any other.
/// </summary>
/// <remarks>
/// With up to five classes, a column's commonest value can stand for an empty cell, if it is 0, -1, a word such as <c>none</c>, or far more
/// frequent than each of five or more other values.
/// </remarks>
internal sealed class FillingPattern
{
    // The rows of the other outcomes that chance would fill, below which their absence proves nothing.
    private const int FewestExpected = 25;
    private const int FewClasses = 5;

    // Any value counts as a placeholder if it is so many times as frequent as each of so many others.
    private const int Dominance = 4, ManyEntries = 5;

    private static readonly string[] PlaceholderWords =
        ["0", "-", "--", "?", "no", "none", "nil", "unknown", "missing", "not applicable", "n/a", "na", "open", "pending", "active"];

    private readonly Target target;
    private readonly double usualTarget;
    private readonly int[] outcomes;

    public FillingPattern(Target target, double[] targets)
    {
        this.target = target;
        usualTarget = targets.CountBy(static value => value).MaxBy(static count => count.Value).Key;
        outcomes = Array.ConvertAll(targets, FindOutcome);
    }

    private int OutcomeCount => Math.Max(2, target.Width);

    /// <summary>Describes the pattern of a column, given its cells in the same rows; null if it has none.</summary>
    public string? Describe(ColumnType type, double[] keys)
    {
        if (keys.Length < 2 * FewestExpected) return null;
        Contrast? filled = Compare(keys, empty: double.PositiveInfinity);
        if (filled is { Share: >= 0.5, Ratio: <= 0.1 } or { Share: >= 0.1, Ratio: <= 0.01 }) return $"is filled in {Describe(filled)}";

        // An ordinary value can pass for a placeholder, so that needs stronger evidence. Pixels, for one, are 0 in some of many classes.
        if (OutcomeCount > FewClasses || FindPlaceholder(keys) is not { } placeholder) return null;
        Contrast? differing = Compare(keys, placeholder);
        if (differing is not { Share: >= 0.5, Ratio: <= 0.04 }) return null;
        string value = type == ColumnType.Number ? $"{placeholder}" : "its commonest value";
        return $"differs from {value} {Describe(differing)}";
    }

    /// <summary>
    /// Returns the commonest value if it may stand for an empty cell. One of a few similarly frequent values does not: if a species lives
    /// on only one of three islands, the island is an honest predictor.
    /// </summary>
    private static double? FindPlaceholder(double[] keys)
    {
        KeyValuePair<double, int>[] counts =
            [.. keys.Where(double.IsFinite).CountBy(static key => key).OrderByDescending(static count => count.Value)];
        if (counts.Length < 3) return null;
        (double commonest, int rows) = counts[0];
        if (rows < keys.AsSpan().Count(double.PositiveInfinity)) return null;
        bool standsOut = counts.Length > ManyEntries && rows >= Dominance * counts[1].Value;
        return standsOut || commonest is 0 or -1 || IsPlaceholderWord(commonest) ? commonest : null;
    }

    private static bool IsPlaceholderWord(double key) => PlaceholderWords
        .SelectMany(static word => new[] { word, word.ToUpperInvariant(), CultureInfo.InvariantCulture.TextInfo.ToTitleCase(word) })
        .Any(word => CellKeys.ToKey(word) == key);

    private int FindOutcome(double value)
    {
        if (target.IsClassification) return (int)value;
        return value == usualTarget ? 0 : 1;
    }

    /// <summary>Compares the outcomes that are filled in more often than average with the others; null if that proves nothing.</summary>
    private Contrast? Compare(double[] keys, double empty)
    {
        double[] rows = new double[OutcomeCount], filled = new double[OutcomeCount];
        for (int row = 0; row < keys.Length; row++)
        {
            rows[outcomes[row]]++;
            if (keys[row] != empty && double.IsFinite(keys[row])) filled[outcomes[row]]++;
        }

        double allFilled = filled.Sum();
        int[] chosen = [.. Enumerable.Range(0, OutcomeCount).Where(outcome => filled[outcome] * keys.Length > allFilled * rows[outcome])];
        // Among many classes, a few that lack a column say little about the rest.
        if (chosen is [] || (OutcomeCount > FewClasses && chosen.Length > OutcomeCount / 2)) return null;

        double chosenRows = chosen.Sum(outcome => rows[outcome]);
        double chosenFilled = chosen.Sum(outcome => filled[outcome]);
        double otherRows = keys.Length - chosenRows;
        if (allFilled * otherRows / keys.Length < FewestExpected) return null;
        return new(chosen, chosenFilled / chosenRows, (allFilled - chosenFilled) / otherRows);
    }

    private string Describe(Contrast contrast) =>
        $"for {100 * contrast.Share:F0}% of the rows whose '{target.Name}' is {Name(contrast.Outcomes)}, but for "
        + $"{100 * contrast.OtherShare:F0}% of the others";

    private string Name(int[] chosen)
    {
        if (!target.IsClassification) return chosen is [0] ? $"{usualTarget}" : $"not {usualTarget}";
        string labels = string.Join(" or ", chosen.Take(FewClasses).Select(label => CellText.Quote(target.Labels[label])));
        return chosen.Length > FewClasses ? $"{labels}, …" : labels;
    }

    /// <summary>The share of filled cells among the rows of some outcomes, and among all other rows.</summary>
    private sealed record Contrast(int[] Outcomes, double Share, double OtherShare)
    {
        public double Ratio => OtherShare / Share;
    }
}
