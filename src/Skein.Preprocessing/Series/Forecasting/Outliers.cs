namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>
/// Finds dropouts and spikes while a series is smoothed, from earlier values alone. Values that last, or that return after a season, are
/// real. Only amounts have outliers: a share of the level means nothing in a series that has been negative.
/// </summary>
/// <remarks>
/// A dropout falls below 60% of the forecast, and a spike exceeds twice the maximum. Zeros within the usual noise count as real values from
/// the third on.
/// </remarks>
/// <param name="targets">The series as it was given.</param>
/// <param name="values">The series without the effects of its columns.</param>
/// <param name="season">The steps after which an unusual value may return.</param>
internal sealed class Outliers(double[] targets, double[] values, int season)
{
    /// <summary>The most outliers in a row.</summary>
    public const int LongestRun = 3;

    private const int FewestSteps = 8;
    private const double MinErrors = 4, Low = 0.6, FarBelowAll = 0.1, FarAboveAll = 2;

    private double min = double.PositiveInfinity, max;
    private int run, zeros;

    /// <summary>The steps that were rejected, in order.</summary>
    public List<int> Steps { get; } = [];

    /// <summary>Returns whether the next known value is an outlier.</summary>
    /// <param name="at">Its step.</param>
    /// <param name="expected">Its forecast.</param>
    /// <param name="errors">Its distance above the forecast, in usual errors.</param>
    public bool Rejects(int at, double expected, double errors)
    {
        double value = values[at];
        double before = season > 1 && at >= season && values[at - season] is var own and not double.NaN ? own : expected;
        // In the first season, a large error may be the season itself.
        if (at < season) errors = 0;
        bool isDropout = value < Low * Math.Min(expected, before) && (errors < -MinErrors || targets[at] < FarBelowAll * min);
        bool isSpike = value > FarAboveAll * max && errors > 2 * MinErrors;
        run = (isDropout || isSpike) && at >= FewestSteps && min >= 0 && Math.Min(expected, before) > 0 ? run + 1 : 0;
        max = Math.Max(max, value);
        bool rejects = run is > 0 and <= LongestRun;
        if (rejects) Steps.Add(at);
        // Zeros that recur within the usual noise are periods without demand. Leaving all of them out would raise the forecasts.
        bool isUsualZero = run == 1 && targets[at] == 0 && errors >= -MinErrors && ++zeros > 1;
        if (!rejects || isUsualZero) min = Math.Min(min, targets[at]);
        return rejects;
    }
}
