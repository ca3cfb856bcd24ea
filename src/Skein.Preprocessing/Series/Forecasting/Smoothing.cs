namespace Skein.Preprocessing.Series.Forecasting;

/// <summary>The parameters of exponential smoothing with a damped trend and a season (Winters 1960; Gardner and McKenzie 1985).</summary>
/// <param name="Season">The number of steps in a season; 1 for none.</param>
/// <param name="Alpha">The rate at which the level follows the series, from 0 to 1.</param>
/// <param name="Beta">That of the trend.</param>
/// <param name="Gamma">That of the season.</param>
/// <param name="Damping">The share of the trend that lasts from one step of a forecast to the next; 0 for no trend.</param>
/// <param name="LogScale">If above 0, <c>asinh(value / LogScale)</c> is smoothed, which makes the trend and the season factors.</param>
/// <param name="NaiveShare">The weight of the seasonal naive forecast, which hedges against a trend that turns.</param>
internal sealed record Smoothing(
    int Season, double Alpha, double Beta, double Gamma, double Damping, double LogScale, double NaiveShare = 0)
{
    public double Transform(double value) => LogScale > 0 ? Math.Asinh(value / LogScale) : value;

    public double Restore(double value) => LogScale > 0 ? Math.Sinh(Math.Clamp(value, -200, 200)) * LogScale : value;
}

/// <summary>
/// The state of a <see cref="Smoothing"/> after every step of a series, in its transformed values. The state at a step depends on no later
/// value. Until two seasons have passed, it forecasts like <see cref="SeasonalNaive"/>.
/// </summary>
internal sealed class SmoothedSeries
{
    private const int FewestErrors = 100, ErrorSeasons = 4, RecentErrors = 8;

    // The error of a forecast from a single value, as a share of it.
    private const double FirstError = 0.2;
    private const double RecentShare = 0.8;

    private readonly double[] level, trend, seasonal;
    private Smoothing smoothing;

    /// <param name="values">The series, with NaN for gaps.</param>
    /// <param name="smoothing">The parameters.</param>
    /// <param name="outliers">Finds the values that are replaced by their forecasts, or null.</param>
    public SmoothedSeries(ReadOnlySpan<double> values, Smoothing smoothing, Outliers? outliers = null)
    {
        Values = Array.ConvertAll(values.ToArray(), smoothing.Transform);
        (level, trend, seasonal) = (new double[values.Length], new double[values.Length], new double[values.Length]);
        (Errors, Scales, Spreads) = (new double[values.Length], new double[values.Length], new double[values.Length]);
        Run(this.smoothing = smoothing, outliers);
    }

    public double[] Values { get; }

    /// <summary>The error of each step's forecast from the step before; NaN in a gap.</summary>
    public double[] Errors { get; }

    /// <summary>The mean absolute error up to each step, with less weight on old ones. Above 0.</summary>
    public double[] Scales { get; }

    /// <summary>Like <see cref="Scales"/>, but mostly of the last few errors, so that intervals follow a change at once.</summary>
    public double[] Spreads { get; }

    /// <summary>Returns the latest known value at the same place in the season, or else the latest of all; NaN if there is none.</summary>
    public static double SeasonalNaive(double[] values, int origin, int step, int season)
    {
        for (int at = SameSeason(origin, step, season); at >= 0; at -= season)
        {
            if (!double.IsNaN(values[at])) return values[at];
        }

        return season == 1 ? double.NaN : SeasonalNaive(values, origin, 1, 1);
    }

    /// <summary>Returns the latest index up to an origin that is whole seasons before a later step. It may be negative.</summary>
    public static int SameSeason(int origin, int step, int season) => origin + step - (season * ((step + season - 1) / season));

    /// <summary>Returns whether the errors up to a known step are more than rounding, unlike those of a constant series.</summary>
    public bool HasErrors(int origin) => Scales[origin] > 2 * MinScale(Math.Abs(Values[origin]));

    /// <summary>Returns the forecast for some steps after an origin.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public double Forecast(int origin, int step)
    {
        if (!HasState(origin)) return SeasonalNaive(Values, origin, step, smoothing.Season);
        double smoothed = level[origin] + TrendOf(origin, step) + SeasonOf(origin, step), share = smoothing.NaiveShare;
        return share == 0 ? smoothed : smoothed + (share * (SeasonalNaive(Values, origin, step, smoothing.Season) - smoothed));
    }

    /// <summary>Returns the trend's part in a forecast.</summary>
    public double TrendOf(int origin, int step) => smoothing.Damping is var damping and > 0 and < 1
        ? trend[origin] * damping * (1 - Math.Pow(damping, step)) / (1 - damping)
        : trend[origin] * step;

    /// <summary>Returns the season's part in a forecast.</summary>
    public double SeasonOf(int origin, int step) => HasState(origin) ? seasonal[SameSeason(origin, step, smoothing.Season)] : 0;

    /// <summary>Computes the states again, with parameters of the same <see cref="Smoothing.LogScale"/>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Run(Smoothing parameters, Outliers? outliers = null)
    {
        (int season, double alpha, double beta, double gamma, double damping, _, _) = smoothing = parameters;
        (double errors, double scale, double recent, double known) = (0, 0, 0, 0);
        for (int at = 0; at < Values.Length; at++)
        {
            double expected = at == 0 ? double.NaN
                : HasState(at - 1) ? level[at - 1] + trend[at - 1] + seasonal[at - season]
                : double.IsNaN(Values[at]) ? double.NaN : SeasonalNaive(Values, at - 1, 1, season);
            double error = Errors[at] = Values[at] - expected;
            if (!double.IsNaN(Values[at]) && outliers?.Rejects(at, smoothing.Restore(expected), error / Math.Max(scale, recent)) == true)
            {
                (Values[at], Errors[at], error) = (expected, 0, double.NaN);
            }

            if (!double.IsNaN(Values[at])) known++;
            // Each of the first two seasons is forecast by a cruder rule, whose errors must not linger.
            if (at == season || at == 2 * season) errors = Math.Min(errors, at == season ? 1 : ErrorSeasons);
            if (double.IsNaN(error)) error = 0;
            else
            {
                errors = Math.Min(errors + 1, Math.Max(FewestErrors, ErrorSeasons * season));
                scale += (Math.Abs(error) - scale) / errors;
                recent += (Math.Abs(error) - recent) / Math.Min(errors, RecentErrors);
            }

            double size = Math.Abs(double.IsNaN(Values[at]) ? 0 : Values[at]);
            Scales[at] = (errors > 0 ? scale : FirstError * (smoothing.LogScale > 0 ? 1 : size)) + MinScale(size);
            Spreads[at] = Scales[at] + (RecentShare * (recent - scale));
            if (at == (2 * season) - 1) Start();
            else if (!HasState(at)) trend[at] = 0;
            else
            {
                // Early rates are those of an average, so that the first state is soon forgotten.
                double rate = Math.Max(alpha, (damping > 0 ? 4 : 1) / (known + 4));
                level[at] = level[at - 1] + trend[at - 1] + (rate * error);
                trend[at] = damping > 0 ? trend[at - 1] + (Math.Max(beta, 1.5 / (known + 2)) * rate * error) : 0;
                seasonal[at] = season > 1 ? seasonal[at - season] + (Math.Max(gamma, season / (at + 1.0)) * (1 - rate) * error) : 0;
            }
        }
    }

    private static double MinScale(double size) => (1e-9 * size) + 1e-30;

    private bool HasState(int origin) => origin >= (2 * smoothing.Season) - 1;

    // The first state: a line through the means of two seasons, and their mean differences from it.
    private void Start()
    {
        int season = smoothing.Season, end = (2 * season) - 1;
        var filled = new double[2 * season];
        double latest = Array.Find(Values[..filled.Length], static value => !double.IsNaN(value));
        for (int at = 0; at <= end; at++)
        {
            double value = double.IsNaN(Values[at]) ? Values[(at + season) % filled.Length] : Values[at];
            filled[at] = latest = double.IsNaN(value) ? latest : value;
        }

        (double first, double second) = (filled[..season].Average(), filled[season..].Average());
        trend[end] = smoothing.Damping > 0 ? (second - first) / season : 0;
        level[end] = second + (trend[end] * (season - 1) / 2);
        double weight = Math.Max(0.5, smoothing.Gamma);
        for (int at = 0; at < season; at++)
        {
            seasonal[season + at] = (weight * (filled[season + at] - second)) + ((1 - weight) * (filled[at] - first))
                - (trend[end] * (at - ((season - 1) / 2.0)));
        }
    }
}
