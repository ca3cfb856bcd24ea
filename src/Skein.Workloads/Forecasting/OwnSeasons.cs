using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Finds a season that the shared smoothing lacks, but that some series' classical forecasts follow. Collective.</summary>
internal static class OwnSeasons
{
    // A clear season explains four times the variance that noise would. Chance gives one to less than this share of the series.
    private const double ClearStrength = 0.75, MinShare = 0.1;

    /// <summary>Counts the series with such a season before an instant; 0 if chance could explain their number.</summary>
    public static long CountSeries(ForecastPlan plan, TimeSeries[] own, double until, ReadingGroup group)
    {
        if (plan is not { Smoothing.Season: 1, ClassicalSeason: > 1 and int season }) return 0;
        long seasonal = group.Total(own.Count(HasSeason));
        long all = group.Total(own.Length);
        return seasonal >= MinShare * all ? seasonal : 0;

        bool HasSeason(TimeSeries series)
        {
            double[] values = series.Values[..Backtest.StepsBefore(series, until)];
            return values.Length >= 2 * season && new SeasonalIndices(values, season, areFactors: false).Strength > ClearStrength;
        }
    }

    /// <summary>Returns such a season if its naive forecast beats the last value before an instant; otherwise null.</summary>
    public static int? ChooseBaseline(ForecastPlan plan, TimeSeries[] own, double until, ReadingGroup group)
    {
        long seasonal = CountSeries(plan, own, until, group);
        if (seasonal == 0) return null;
        var backtest = new Backtest(plan, own, group, double.NegativeInfinity, until);
        double withSeason = backtest.SumNaiveErrors(plan.ClassicalSeason!.Value, group);
        double withoutSeason = backtest.SumNaiveErrors(1, group);
        return withSeason < withoutSeason ? plan.ClassicalSeason : null;
    }
}
