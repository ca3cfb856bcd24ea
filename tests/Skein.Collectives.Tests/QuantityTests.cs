using Skein.Core.Units;

namespace Skein.Collectives.Tests;

public class QuantityTests
{
    [Theory]
    [InlineData("0B", 0L)]
    [InlineData("1.5KiB", 1536L)]
    [InlineData("24GiB", 25_769_803_776L)]
    [InlineData("2TiB", 2_199_023_255_552L)]
    [InlineData("1MB", null)]
    [InlineData("-1KiB", null)]
    [InlineData("12", null)]
    [InlineData("99999999TiB", null)]
    public void Sizes_are_binary(string text, long? bytes) => Assert.Equal(bytes, Quantity.ParseBytes(text));

    [Theory]
    [InlineData("1us", 1e-6)]
    [InlineData("500MS", 0.5)]
    [InlineData("3s", 3.0)]
    [InlineData("1.5min", 90.0)]
    [InlineData("3", null)]
    [InlineData("NaNs", null)]
    public void Durations_need_a_unit(string text, double? seconds) => Assert.Equal(seconds, Quantity.ParseSeconds(text));
}
