using System.Globalization;

namespace Skein.Training.CustomLoops.Check;

/// <summary>Compares the numbers that <c>Mean</c> and <c>Sum</c> have returned in two runs whose updates agree.</summary>
/// <remarks>A difference refuses nothing, because the number may be a time, or count the ranks.</remarks>
internal static class ResultComparison
{
    private const double Tolerance = 1e-3;

    /// <summary>Returns a sentence about the first difference, with a space before it; empty if there is none.</summary>
    public static string Describe(CheckTrace alone, CheckTrace together)
    {
        ILookup<string, TracedResult> actual = together.Results.ToLookup(static result => result.Position);
        foreach (IGrouping<string, TracedResult> expected in alone.Results.GroupBy(static result => result.Position))
        {
            if (actual[expected.Key].Count() != expected.Count()) continue;
            foreach ((TracedResult one, TracedResult several) in expected.Zip(actual[expected.Key]))
            {
                if (!(Math.Abs(several.Value - one.Value) > Tolerance * Math.Max(Tolerance, Math.Abs(one.Value)))) continue;
                return string.Create(
                    CultureInfo.InvariantCulture,
                    $" However, a call of loop.{one.Method} returns {several.Value:G4} instead of {one.Value:G4}. Unless that is a time, "
                    + $"pass only a mean over the samples to Mean, and only a sum over them to Sum. For a ratio such as an IoU, write "
                    + $"loop.Sum(numerator) / loop.Sum(denominator).");
            }
        }

        return "";
    }
}
