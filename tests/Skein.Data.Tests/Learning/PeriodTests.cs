using Skein.Data.Preprocessing.Splitting;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;

namespace Skein.Data.Tests;

public sealed class PeriodTests
{
    // Stored runs were split by these keys, also where the calendar has no such period. Digits alone are a number to a split.
    [Theory]
    [InlineData("2024-03", 202403.0, "2024-03-01")]
    [InlineData("2024m3", 202403.0, "2024-03-01")]
    [InlineData("2024 Q2", 202402.0, "2024-04-01")]
    [InlineData("2024Q-2", 202402.0, "2024-04-01")]
    [InlineData("2024-W05", 202405.0, "2024-01-29")]
    [InlineData("2023/24", 202324.0, null)]
    [InlineData("0000-01", 1.0, null)]
    [InlineData("9999-W52", 999952.0, null)]
    [InlineData("202403", null, "2024-03-01")]
    [InlineData("2024-H1", null, null)]
    public void Splits_and_series_read_the_same_periods(string cell, double? key, string? start)
    {
        Assert.Equal(key, CellKeys.ParsePeriod(cell));
        Assert.Equal(start, TimeColumn.OfPeriod("t", cell)?.Parse(cell) is { } time ? DateText.Format(time.Clock) : null);
    }
}
