using System.Text.Json.Nodes;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>The data of a forecast's page: for the largest series, their latest values, their last backtest and their future.</summary>
/// <remarks>The charts show at most 50 series, and 1,500 forecast values in all.</remarks>
internal static class ForecastCharts
{
    // They bound the size of summary.json.
    private const int MaxSeries = 50, MaxForecasts = 1500;

    private const int HistoryHorizons = 3, FewestHistorySteps = 24, LongestShownSeason = 60;

    /// <summary>Returns the summary's <c>task_charts</c>. Collective.</summary>
    public static JsonObject Draw(Backtest backtest, Forecaster forecaster, ReadingGroup peers)
    {
        ForecastPlan plan = forecaster.Plan;
        (TimeSeries Series, ForecastCase[] Cases)[] local = backtest.ShareOf(peers);
        long total = peers.Total(local.Length);
        int limit = Math.Clamp(MaxForecasts / plan.Horizon, 1, MaxSeries);
        SeriesSize[] largest = TakeLargest(local.Select(static one => SeriesSize.Of(one.Series)), limit);
        SeriesSize[][] candidates = peers.AllGather(largest);
        List<string> chosen = [.. TakeLargest(candidates.SelectMany(static some => some), limit).Select(static one => one.Name)];

        JsonObject[][] charts = peers.Run(() =>
            local.Where(one => chosen.Contains(one.Series.Name)).Select(one => DrawSeries(one.Series, one.Cases)).ToArray());
        IEnumerable<JsonObject> ordered = charts.SelectMany(static some => some).OrderBy(chart => chosen.IndexOf((string)chart["series"]!));
        // The fields at the top level describe the first series by name.
        JsonObject?[] firsts = peers.Run(() => local is [var (series, cases), ..] ? DrawSeries(series, cases) : null);
        JsonObject page = firsts.First(static chart => chart is not null)!;
        page["time_column"] = string.Join(", ", plan.Time.ReadColumns());
        page["group_column"] = plan.Group;
        page["series_count"] = total;
        page["largest"] = new JsonArray([.. ordered]);
        return new() { ["forecast"] = page };

        JsonObject DrawSeries(TimeSeries series, ForecastCase[] scored) => Draw(series, scored, forecaster, backtest.BaselineSeason);
    }

    private static SeriesSize[] TakeLargest(IEnumerable<SeriesSize> sizes, int count) =>
        [.. sizes.OrderByDescending(static one => one.Total).ThenBy(static one => one.Name, StringComparer.Ordinal).Take(count)];

    // The backtest is the last one of a whole horizon. Gaps can end it before the series ends.
    private static JsonObject Draw(TimeSeries series, ForecastCase[] scored, Forecaster forecaster, int baselineSeason)
    {
        ForecastPlan plan = forecaster.Plan;
        int length = series.Values.Length;
        int origin = scored.Select(static one => one.Origin).LastOrDefault(at => at + plan.Horizon < length, scored[0].Origin);
        int steps = Math.Min(plan.Horizon, length - 1 - origin);
        int history = Math.Max(HistoryHorizons * steps, Math.Clamp(plan.Smoothing.Season, FewestHistorySteps, LongestShownSeason));
        Range shown = Math.Max(0, origin + 1 - history)..(origin + steps + 1);
        Range later = Math.Max(origin + steps + 1, length - history)..length;
        ForecastCase[] cases = [.. Enumerable.Range(1, steps).Select(step => new ForecastCase(origin, step, scored[0].Ahead))];
        (SeriesTime Time, ForecastValue Value)[] future = forecaster.PredictFuture(series);
        SeriesTime[] times = [.. series.Times[shown], .. series.Times[later], .. future.Select(static one => one.Time)];

        JsonObject chart = DrawBand(forecaster.PredictSeries(series, cases));
        chart["target"] = plan.Target;
        chart["series"] = plan.Group is null ? null : series.Name;
        chart["origin"] = plan.Time.Format(series.Times[origin]);
        chart["baseline"] = List(cases.Select(one => SmoothedSeries.SeasonalNaive(series.Values, origin, one.Step, baselineSeason)));
        chart["actual"] = List(series.Values[shown]);
        chart["later"] = List(series.Values[later]);
        chart["future"] = DrawBand(Array.ConvertAll(future, static one => one.Value));
        chart["times"] = new JsonArray([.. times.Select(time => (JsonNode)plan.Time.Format(time))]);
        return chart;
    }

    private static JsonObject DrawBand(ForecastValue[] values) => new()
    {
        ["prediction"] = List(values.Select(static value => value.Prediction)),
        ["lower"] = List(values.Select(static value => value.Lower)),
        ["upper"] = List(values.Select(static value => value.Upper)),
    };

    private static JsonArray List(IEnumerable<double> numbers) => [.. numbers.Select(static x => double.IsFinite(x) ? (JsonNode)x : null)];

    private sealed record SeriesSize(string Name, double Total)
    {
        public static SeriesSize Of(TimeSeries series) => new(series.Name, series.Values.Where(double.IsFinite).Sum(Math.Abs));
    }
}
