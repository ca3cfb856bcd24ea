using Skein.Preprocessing.Series;

namespace Skein.Data.Tests;

public sealed class SpikeStatisticTests
{
    private static readonly double[] Rising = [3.1, 4.7, 4.2, 6.9, 6.1, 8.8, 8.0, 10.4];

    // SciPy's norm.ppf(t.cdf(t)), for the t of an indicator of the last value in a regression on the places.
    [Theory]
    [InlineData(2.416, new[] { 3.1, 4.7, 4.2, 6.9, 6.1, 8.8, 8.0, 10.4, 14.5 })]
    [InlineData(-2.491, new[] { 3.1, 4.7, 4.2, 6.9, 6.1, 8.8, 8.0, 10.4, 7.0 })]
    [InlineData(2.448, new[] { 3.1, 4.7, double.NaN, 6.9, 6.1, 8.8, 8.0, 10.4, 10.1, 12.6, 16.0 })]
    public void It_is_the_normal_deviate_of_the_studentized_residual(double expected, double[] window)
    {
        Assert.Equal(expected, SpikeStatistic.Compute(window), 0.02);
        Assert.Equal(expected, SpikeStatistic.Compute([.. window.Select(static value => value * 1e-9)]), 0.02);
        Assert.Equal(expected, SpikeStatistic.Compute([.. window.Select(static (value, place) => value + 1e11 + (place * 1e9))]), 0.02);
    }

    [Fact]
    public void It_needs_its_own_value_and_eight_earlier_ones()
    {
        Assert.Equal(double.NaN, SpikeStatistic.Compute([1]));
        Assert.Equal(double.NaN, SpikeStatistic.Compute(Rising));
        Assert.Equal(double.NaN, SpikeStatistic.Compute([double.PositiveInfinity, .. Rising]));
        Assert.Equal(double.NaN, SpikeStatistic.Compute([.. Rising, double.NaN]));
    }

    [Theory]
    [InlineData(100)]
    [InlineData(-1e308)]
    public void An_earlier_spike_counts_as_missing(double spike)
    {
        Assert.InRange(SpikeStatistic.Compute([.. Rising, spike]) * Math.Sign(spike), SpikeStatistic.Clear, 100);
        Assert.Equal(SpikeStatistic.Compute([.. Rising, double.NaN, 20]), SpikeStatistic.Compute([.. Rising, spike, 20]));
    }

    [Theory]
    [InlineData(10, 11, 12)]
    [InlineData(17, 21, 25)]
    [InlineData(26, 27, 28)]
    public void Three_earlier_spikes_do_not_hide_each_other(params int[] places)
    {
        Assert.Equal(SpikeStatistic.Compute(WindowWith(double.NaN)), SpikeStatistic.Compute(WindowWith(1000)));

        double[] WindowWith(double spike) => [.. Enumerable.Range(0, 29).Select(at => places.Contains(at) ? spike : Math.Sin(2.4 * at)), 9];
    }

    [Theory]
    [InlineData(20.1, 20.2, 2, SpikeStatistic.Clear)]
    [InlineData(0.5, 0.99, SpikeStatistic.Clear, 100)]
    [InlineData(0, 0, 0, 0.01)]
    [InlineData(0.3, 0.1 + 0.2, 0, 0.01)]
    [InlineData(0, 1, 2, SpikeStatistic.Clear)]
    [InlineData(0, 100, SpikeStatistic.Clear, 100)]
    public void A_constant_window_has_the_noise_of_rounding(double level, double last, double min, double max) =>
        Assert.InRange(Math.Abs(SpikeStatistic.Compute([.. Enumerable.Repeat(level, 29), last])), min, max);
}
