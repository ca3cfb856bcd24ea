using Skein.Workloads.Recommending;

namespace Skein.Cli.Tests;

public sealed class RatingCheckTests
{
    [Theory]
    [InlineData("overall", true, 1f, 3f, 4f, 5f, 5f)]
    [InlineData("column_3", true, 0.5f, 3f, 3.5f, 4f, 4f)]
    [InlineData("Bewertung", true, 1f, 2f, 3f, 4f, 5f)]
    [InlineData("stars", false, 1f, 1f, 2f, 7f)]
    [InlineData("rating", false, 4f, 4f, 5f)]
    [InlineData("quantity", false, 1f, 1f, 2f, 5f)]
    [InlineData("operating_hours", false, 1f, 30f, 40f)]
    public void Bad_ratings_get_a_warning_and_quantities_do_not(string column, bool warns, params float[] weights) =>
        Assert.Equal(warns ? 1 : 0, RatingCheck.Warn(column, weights).Length);
}
