namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>How the <see cref="ClassicalForecast"/> differs from the smoothed one.</summary>
/// <param name="Theta">Theta's distance above it, in units of the usual error.</param>
/// <param name="Trend">That of the series' own smoothing.</param>
/// <param name="NewSeason">
/// From 0 to 1, the strength of a season that the smoothing lacks and that is too recent for a backtest to have seen. The classical
/// forecasts take over this share of a blend.
/// </param>
internal readonly record struct ClassicalShift(double Theta, double Trend, double NewSeason)
{
    /// <summary>The factor for the smoothing's spread, whose variance includes that season.</summary>
    public double Narrowing => Math.Sqrt(1 - (0.9 * NewSeason));
}

/// <summary>
/// A series without the effects of its columns and without its outliers, and its forecasts before the trees. Neither depends on a later
/// target. Immutable.
/// </summary>
internal sealed class AdjustedSeries
{
    private const int FewSeasons = 4;

    private readonly ForecastPlan plan;
    private readonly double[] targets;
    private readonly ColumnEffects? effects;

    public AdjustedSeries(ForecastPlan plan, double[] targets, double[][] columns)
    {
        (this.plan, this.targets, effects) = (plan, targets, plan.Effects is null ? null : new(plan, targets, columns));
        double[] remainder = effects?.Remainder ?? targets;
        Outliers? outliers = plan.ClassicalSeason is { } season
            ? new(targets, remainder, plan.Smoothing.Season > 1 ? plan.Smoothing.Season : season)
            : null;
        (Smoothed, OutlierSteps) = (new(remainder, plan.Smoothing, outliers), outliers?.Steps ?? []);
    }

    public SmoothedSeries Smoothed { get; }

    public IReadOnlyList<int> OutlierSteps { get; }

    /// <summary>Returns the adjusted values in the unit of the target.</summary>
    public double[] Restore() => Array.ConvertAll(Smoothed.Values, plan.Smoothing.Restore);

    /// <summary>Returns the smoothed forecast with the columns' effects, in transformed values.</summary>
    public double Forecast(ForecastCase forecast) => Smoothed.Forecast(forecast.Origin, forecast.Step) + (effects?.On(forecast) ?? 0);

    /// <summary>Returns the error of that forecast, in units of the usual one.</summary>
    public double ErrorOf(ForecastCase forecast) =>
        (plan.Smoothing.Transform(targets[forecast.Origin + forecast.Step]) - Forecast(forecast)) / Smoothed.Scales[forecast.Origin];

    /// <summary>Returns the unit of the widths. <see cref="CoverageTracking"/> reacts to recent errors too, so they count less.</summary>
    public double SpreadAt(int origin) =>
        plan.TracksCoverage ? (Smoothed.Scales[origin] + Smoothed.Spreads[origin]) / 2 : Smoothed.Spreads[origin];

    /// <summary>Returns the classical forecasts; 0 where there are none.</summary>
    public ClassicalShift[] Classical(ReadOnlySpan<ForecastCase> cases)
    {
        var distances = new ClassicalShift[cases.Length];
        if (plan.ClassicalSeason is not { } season) return distances;
        var classical = new ClassicalForecast(Restore(), season);
        for (int row = 0; row < cases.Length; row++)
        {
            (int origin, int step, _) = cases[row];
            // They need two seasons to find one, and until then would dilute the seasonal naive forecast.
            if (season == plan.Smoothing.Season && origin + 1 < 2 * season) continue;
            (double theta, double trend) = classical.Forecast(origin, step);
            // No backtest reaches further than the history is long, so the distance stops growing there.
            double smoothed = Smoothed.Forecast(origin, step), scale = Smoothed.Scales[origin] * Math.Max(1, step / (origin + 1.0));
            double strength = plan.Smoothing.Season == 1 && origin < FewSeasons * season ? classical.SeasonStrength : 0;
            distances[row] = new(Distance(theta, smoothed) / scale, Distance(trend, smoothed) / scale, strength);
        }

        return distances;
    }

    // A line that crosses 0 would dominate a mean of logarithms.
    private double Distance(double value, double smoothed) => !double.IsFinite(value) ? 0
        : plan.Smoothing.LogScale > 0 ? Math.Max(-1.5, plan.Smoothing.Transform(value) - smoothed)
        : value - smoothed;
}
