using System.Text.Json;
using System.Text.Json.Serialization;

namespace Skein.Preprocessing.Series;

/// <summary>A feature of the values in a window.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<WindowStatistic>))]
internal enum WindowStatistic
{
    [JsonStringEnumMemberName("mean")] Mean,

    /// <summary>The population standard deviation.</summary>
    [JsonStringEnumMemberName("std")] Std,

    /// <summary>The slope of the least-squares line, per row.</summary>
    [JsonStringEnumMemberName("slope")] Slope,

    /// <summary>The value of that line at the row: the level without its noise, and without the mean's delay.</summary>
    [JsonStringEnumMemberName("trend")] Trend,

    /// <summary>
    /// The mean, but missing until a series has filled its window, and while over a third of the values are. Statistics of fewer values
    /// vary more, which a detector would take for an anomaly.
    /// </summary>
    [JsonStringEnumMemberName("full_mean")] FullMean,

    /// <summary>The standard deviation, missing where <see cref="FullMean"/> is.</summary>
    [JsonStringEnumMemberName("full_std")] FullStd,

    /// <summary>The <see cref="SpikeStatistic"/> of the row's own value.</summary>
    [JsonStringEnumMemberName("spike")] Spike,

    /// <summary>The slope, missing where <see cref="FullMean"/> is. Over two rows, it is the change from one to the next.</summary>
    [JsonStringEnumMemberName("full_slope")] FullSlope,
}

/// <summary>
/// The columns that <c>--window</c> adds to a table: statistics of each row and the rows before it in its series. Tables and edge devices
/// both compute them here. Immutable.
/// </summary>
/// <param name="Rows">The number of rows in a window. The first rows of a series have fewer.</param>
/// <param name="Columns">The number columns that get statistics.</param>
/// <param name="Statistics">The statistics of each.</param>
/// <param name="GroupColumn">The column that names a row's series; null if there is one series.</param>
/// <param name="TimeColumn">The column that orders a series; null for the order of the rows.</param>
internal sealed record SeriesWindow(
    int Rows, IReadOnlyList<string> Columns, IReadOnlyList<WindowStatistic> Statistics, string? GroupColumn = null,
    TimeColumn? TimeColumn = null) : IJsonOnDeserialized
{
    public const int MaxRows = 10_000;

    /// <summary>The statistics of a classifier or a regression.</summary>
    public static IReadOnlyList<WindowStatistic> Usual { get; } =
        [WindowStatistic.Mean, WindowStatistic.Std, WindowStatistic.Slope, WindowStatistic.Trend];

    /// <summary>The columns in <see cref="GroupColumn"/>, if it lists several.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public IReadOnlyList<string>? GroupColumns { get; init; }

    /// <summary>Whether the model scores only the <see cref="SpikeStatistic"/> of each column, whatever the column's level.</summary>
    [JsonIgnore]
    public bool FindsSpikes => Statistics is [WindowStatistic.Spike];

    /// <summary>Whether the columns are counters, of which a detector scores only the slopes.</summary>
    [JsonIgnore]
    public bool ReadsCounters => Statistics is [WindowStatistic.FullSlope];

    /// <summary>Returns the columns that name a row's series.</summary>
    public IReadOnlyList<string> Groups() => GroupColumns ?? (GroupColumn is null ? [] : [GroupColumn]);

    /// <summary>Returns the fewest rows whose statistics are comparable to those of a full window.</summary>
    public int CountNeededRows() => FindsSpikes ? SpikeStatistic.FewestEarlier + 1 : Rows;

    /// <summary>Returns the added columns: all statistics of the first column, then those of the next.</summary>
    public string[] AddedColumns() => [.. Columns.SelectMany(column => Statistics.Select(statistic => NameOf(column, statistic)))];

    /// <summary>Returns the columns that the added ones are computed from.</summary>
    public string[] ReadColumns() => [.. Columns, .. Groups().Append(TimeColumn?.Name).OfType<string>()];

    /// <summary>Returns the name of an added column, such as <c>pressure_mean_30</c>.</summary>
    public string NameOf(string column, WindowStatistic statistic) => $"{column}_{Plain(statistic).ToString().ToLowerInvariant()}_{Rows}";

    /// <summary>Returns the window without the columns that have no statistic among a model's inputs.</summary>
    public SeriesWindow For(IReadOnlyCollection<string> inputs) =>
        this with { Columns = [.. Columns.Where(column => Statistics.Any(statistic => inputs.Contains(NameOf(column, statistic))))] };

    /// <summary>Computes the <see cref="Statistics"/> of the finite values in a window; NaN if there are none.</summary>
    /// <param name="series">A column's values up to and including the row's own, oldest first.</param>
    /// <param name="results">Receives one value for each statistic.</param>
    public void Compute(ReadOnlySpan<double> series, Span<double> results)
    {
        ReadOnlySpan<double> window = series[Math.Max(0, series.Length - Rows)..];
        // Sums of differences from one of the values keep the digits of large numbers, and are exactly 0 for a constant.
        double first = double.NaN, count = 0, sum = 0, squares = 0, places = 0, placeSquares = 0, products = 0;
        for (int place = 0; place < window.Length; place++)
        {
            double value = window[place];
            if (!double.IsFinite(value)) continue;
            if (count++ == 0) first = value;
            value -= first;
            (sum, squares, products) = (sum + value, squares + (value * value), products + (value * place));
            (places, placeSquares) = (places + place, placeSquares + (place * place));
        }

        bool isFull = window.Length == Rows && 3 * count >= 2 * Rows;
        double slope = count == 1 ? 0 : (products - (sum * places / count)) / (placeSquares - (places * places / count));
        for (int at = 0; at < results.Length; at++)
        {
            WindowStatistic plain = Plain(Statistics[at]);
            results[at] = count == 0 || (!isFull && plain != Statistics[at]) ? double.NaN : plain switch
            {
                WindowStatistic.Mean => first + (sum / count),
                WindowStatistic.Std => Math.Sqrt(Math.Max(0, squares - (sum * sum / count)) / count),
                WindowStatistic.Slope => slope,
                WindowStatistic.Spike => SpikeStatistic.Compute(window),
                _ => first + (sum / count) + (slope * (window.Length - 1 - (places / count))),
            };
        }
    }

    void IJsonOnDeserialized.OnDeserialized()
    {
        if (Rows is < 1 or > MaxRows || Columns.Contains(null) || Statistics.Count != Statistics.Distinct().Count(Enum.IsDefined))
        {
            throw new JsonException("its 'window' is invalid");
        }
    }

    private static WindowStatistic Plain(WindowStatistic statistic) => statistic switch
    {
        WindowStatistic.FullMean => WindowStatistic.Mean,
        WindowStatistic.FullStd => WindowStatistic.Std,
        WindowStatistic.FullSlope => WindowStatistic.Slope,
        _ => statistic,
    };
}
