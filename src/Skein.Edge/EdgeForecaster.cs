using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Edge;

/// <summary>Forecasts series with a model of <c>--task forecast</c> that Skein has exported. Thread-safe.</summary>
public sealed class EdgeForecaster : IDisposable
{
    private readonly OnnxModel model;
    private readonly Forecaster forecaster;
    private readonly TableReading? reading;

    internal EdgeForecaster(OnnxModel model)
    {
        this.model = model;
        (forecaster, reading) = model.ReadMetadata(OnnxModel.DescriptionKey, json => (string?)json?["task"] == ForecastPlan.Kind
            ? (Forecaster.Of(json!["preprocessing"], json["architecture"]?["options"], Running(model)),
                TableReading.Of(json["preprocessing"]?.AsObject()))
            : throw new InvalidDataException($"{model.Name} is not a model of --task forecast from 'skein export'"));
    }

    /// <summary>The number of steps that are forecast for each series.</summary>
    public int Horizon => forecaster.Plan.Horizon;

    internal Forecaster Forecaster => forecaster;

    /// <inheritdoc cref="OnnxModel.Open(string, int)"/>
    public static EdgeForecaster Open(string path, int threads = 0) =>
        OnnxModel.Open(path, threads).HandTo(static model => new EdgeForecaster(model));

    /// <summary>Returns <see cref="Horizon"/> forecasts for each series, after its last known target.</summary>
    /// <param name="history">
    /// Rows of any series in any order, each with the columns of the training data by name. Later rows whose target is null supply the
    /// columns that are known in advance.
    /// </param>
    /// <param name="notice">Receives what the caller should know, such as gaps and short series. May be null.</param>
    /// <exception cref="InvalidDataException">A column is absent or invalid, a time is repeated, or no target is known.</exception>
    public IReadOnlyList<Forecast> Predict(IEnumerable<IReadOnlyDictionary<string, object?>> history, Action<string>? notice = null)
    {
        ArgumentNullException.ThrowIfNull(history);
        (ForecastPlan plan, MissingValues? missing) = (forecaster.Plan, MissingValues.Of(reading?.Missing));
        SeriesRecord[] rows = [.. history.Select((values, row) => new SeriesRecord(values, Locate(row), reading, missing))];
        double[][] columns = [.. plan.Columns.Select(column => column.ToTypedCells() is var typed && column.Categories is null
            ? Array.ConvertAll(rows, row => row.Number(column.Name, typed))
            : column.IdsOf(rows.Select(row => row.Text(column.Name, typed))))];
        var read = new History(
            Array.ConvertAll(rows, row => row.Series(plan.Groups())), Array.ConvertAll(rows, row => row.Time(plan.Time)),
            Array.ConvertAll(rows, ReadTarget), columns, Locate);
        TimeSeries[] all = TimeSeries.Of(plan, read, found => notice?.Invoke(found.Text));
        foreach (Notice found in notice is null ? [] : forecaster.Notices(all)) notice!(found.Text);
        return
        [
            .. from series in all
               from one in forecaster.PredictFuture(series)
               select new Forecast(SeriesName.Split(series.Name, plan.Groups().Count), plan.Time.Format(one.Time), one.Value),
        ];

        double ReadTarget(SeriesRecord row)
        {
            if (plan.PerPeriod != PeriodSums.Count) return row.Number(plan.Target);
            return plan.TargetColumn is { } counted && row.Text(counted) is null ? double.NaN : 1;
        }

        static string Locate(int row) => $"row {row + 1}";
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    /// <summary>Returns the function that runs an exported file's trees for a <see cref="Forecaster"/>.</summary>
    internal static Func<float[], int, float[]> Running(OnnxModel model) => (features, rows) => model.RunRows(
        new Dictionary<string, OnnxTensor> { [Forecaster.Input] = new(features, rows, features.Length / rows) }, Forecaster.Output);
}

/// <summary>The forecast of one series for one time. Immutable.</summary>
public sealed class Forecast
{
    internal Forecast(string[] groups, string time, ForecastValue value) =>
        (Groups, Time, Prediction, Lower, Upper) = (groups, time, value.Prediction, value.Lower, value.Upper);

    /// <summary>The value of the group column, or those of several joined by commas; null if the model has none.</summary>
    public string? Series => Groups.Count == 0 ? null : string.Join(',', Groups);

    /// <summary>The value of each group column, in the order of the <c>--group-column</c> options.</summary>
    public IReadOnlyList<string> Groups { get; }

    /// <summary>
    /// The time: a date in ISO 8601, or a number or a period as the training data wrote it. Two columns are joined as in <c>2024-03</c>.
    /// </summary>
    public string Time { get; }

    /// <summary>The forecast, in the unit of the target.</summary>
    public double Prediction { get; }

    /// <summary>The lower end of the 80 % interval.</summary>
    public double Lower { get; }

    /// <summary>The upper end of the 80 % interval.</summary>
    public double Upper { get; }
}
