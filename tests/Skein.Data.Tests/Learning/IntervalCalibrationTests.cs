using Skein.Data.Prediction;

namespace Skein.Data.Tests;

public sealed class IntervalCalibrationTests
{
    [Fact]
    public void Few_rows_give_the_order_statistic_of_split_conformal_prediction()
    {
        IntervalCalibration calibration = IntervalCalibration.Of(Enumerable.Range(1, 19).Select(static error => (0f, -1.0 * error)))!;

        Assert.Equal((-11f, 21f), calibration.For(0.8)(5));
        Assert.Equal((-19f, 19f), calibration.For(0.95)(0));
        Assert.Matches("99 held-out rows.* 19:", Assert.Throws<ArgumentException>(() => calibration.For(0.99)).Message);
        Assert.All((double[])[0, 1, 90, double.NaN], bad => Assert.Throws<ArgumentException>(() => calibration.For(bad)));
        Assert.Throws<InvalidDataException>(() => (calibration with { Scales = [] }).For(0.5));
    }

    [Theory]
    [InlineData(20)]
    [InlineData(90)]
    [InlineData(300)]
    public void Intervals_widen_as_the_errors_do(float predicted)
    {
        var random = new Random(1);
        IEnumerable<float> predictions = Enumerable.Range(0, 20_000).Select(_ => 10 + (90 * random.NextSingle()));

        (float lower, float upper) =
            IntervalCalibration.Of(predictions.Select(p => (p, p * (random.NextDouble() - 0.5))))!.For(0.8)(predicted);

        Assert.Equal(0.6, lower / predicted, 0.02);
        Assert.Equal(1.4, upper / predicted, 0.02);
    }

    [Fact]
    public void Exact_predictions_have_no_margin_and_amounts_no_negative_bound()
    {
        Assert.Equal((3f, 3f), IntervalCalibration.Of(Enumerable.Repeat((3f, 0.0), 200))!.For(0.9)(3));
        Assert.Equal((0f, 8f), IntervalCalibration.Of(Enumerable.Repeat((3f, 5.0), 200))!.For(0.9)(3));
    }

    [Theory]
    [InlineData(true, -2, 0, 3)]
    [InlineData(true, -9, 0, 0)]
    [InlineData(false, -9, -14, -4)]
    public void A_negative_prediction_of_a_count_is_clipped_if_the_model_says_so(bool clips, float predicted, float lower, float upper)
    {
        IntervalCalibration fitted = IntervalCalibration.Of(Enumerable.Repeat((3f, 5.0), 200))!;

        Assert.True(fitted.ClipsAtZero);
        Assert.Equal((lower, upper), (fitted with { ClipsAtZero = clips }).For(0.9)(predicted));
    }
}
