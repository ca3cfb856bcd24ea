using System.Globalization;
using System.Text.RegularExpressions;

namespace Skein.Training.CustomLoops.Check;

/// <summary>Compares the numbers that <c>Mean</c> has returned in two runs whose updates agree.</summary>
/// <remarks>
/// A <em>series</em> is the results of one call in all iterations of its loop. Rounding may change one result, as when it changes a
/// predicted class. So only a series counts whose results mostly differ, and which a second run on one rank repeats, unlike a time.
/// </remarks>
internal sealed partial class ResultComparison(CheckTrace alone, CheckTrace together)
{
    private const double Tolerance = 1e-3;

    // The check's unequal parts magnify the small error of a sum of means over batches of different sizes.
    private const double UnevenPassTolerance = 2e-2;

    /// <summary>Whether any series differs, so that a second run on one rank must tell why.</summary>
    public bool NeedsControl => ListDiffering().Any();

    [GeneratedRegex(@"@\d+")]
    private static partial Regex IterationIndex { get; }

    /// <summary>Returns a sentence about the first series that differs only because of the ranks; null if there is none.</summary>
    public string? FindDifference(CheckTrace control)
    {
        ILookup<Series, Pair> repeated = Align(control);
        foreach (IGrouping<Series, Pair> series in ListDiffering())
        {
            if (repeated[series.Key].Count() < series.Count() || repeated[series.Key].Any(static pair => pair.Differs)) continue;
            Pair first = series.First(static pair => pair.Differs);
            return string.Create(
                CultureInfo.InvariantCulture, $"a call of loop.Mean returns {first.Actual.Value:G4} instead of {first.Expected.Value:G4}");
        }

        return null;
    }

    private IEnumerable<IGrouping<Series, Pair>> ListDiffering() =>
        Align(together).Where(static series => series.Count(static pair => pair.Differs) > Math.Max(1, series.Count() / 2));

    private ILookup<Series, Pair> Align(CheckTrace other)
    {
        ILookup<string, TracedResult> actual = other.Results.ToLookup(static result => result.Position);
        var pairs =
            from expected in alone.Results.GroupBy(static result => result.Position)
            where actual[expected.Key].Count() == expected.Count()
            from call in expected.Zip(actual[expected.Key], static (one, several) => new Pair(one, several)).Index()
            select (Series: new Series(IterationIndex.Replace(expected.Key, ""), expected.Count(), call.Index), Pair: call.Item);
        return pairs.ToLookup(static entry => entry.Series, static entry => entry.Pair);
    }

    /// <param name="Loop">The position of the loop, without the indices of the iterations.</param>
    /// <param name="Calls">The number of calls in the iteration. Some iterations may have further calls, such as for a log.</param>
    /// <param name="Call">The index of this call among them.</param>
    private readonly record struct Series(string Loop, int Calls, int Call);

    private sealed record Pair(TracedResult Expected, TracedResult Actual)
    {
        public bool Differs => Math.Abs(Actual.Value - Expected.Value)
            > (Actual.IsOfUnevenPass ? UnevenPassTolerance : Tolerance) * Math.Max(Tolerance, Math.Abs(Expected.Value));
    }
}
