using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Series;

namespace Skein.Edge;

/// <summary>
/// Feeds rows, as they arrive, to a model that was trained with <c>--window</c>. It remembers the latest rows of each series, and computes
/// the statistics that the model takes. Thread-safe.
/// </summary>
public sealed class EdgeSeries
{
    private readonly EdgePredictor predictor;
    private readonly TableReading reading;
    private readonly SeriesWindow window;
    private readonly MissingValues? missing;
    private readonly string[] added;
    private readonly Dictionary<string, (double? Instant, double[][] Columns)> latest = [];

    /// <summary>Starts with no rows.</summary>
    /// <param name="predictor">The exported model. The caller disposes it.</param>
    /// <exception cref="ArgumentException">The model was trained without <c>--window</c>.</exception>
    public EdgeSeries(EdgePredictor predictor)
    {
        ArgumentNullException.ThrowIfNull(predictor);
        (reading, window) = predictor.Table?.Reading is { Window: { } own } trained
            ? (trained, own)
            : throw new ArgumentException("the model was trained without --window: call its predictor directly", nameof(predictor));
        (this.predictor, missing, added) = (predictor, MissingValues.Of(reading.Missing), window.AddedColumns());
    }

    /// <summary>Shares the rows of an earlier version of the model, if there is one. It must have the same window.</summary>
    internal EdgeSeries(EdgePredictor predictor, EdgeSeries? previous) : this(predictor) => latest = previous?.latest ?? latest;

    /// <summary>Adds a row to its series, and predicts for it. A row that is refused is not added.</summary>
    /// <param name="row">The columns of the training data by name, with any group and time column.</param>
    /// <exception cref="InvalidDataException">A column is absent or invalid, or the row is not later than its series' last.</exception>
    public Prediction Predict(IReadOnlyDictionary<string, object?> row) =>
        PredictMany([row ?? throw new ArgumentNullException(nameof(row))])[0];

    /// <summary>Frees the rows of a series that has ended. Its next row starts a new window.</summary>
    /// <param name="series">
    /// A value of the group column; empty if the model has none. Join the values of several columns by commas, and write a percent sign
    /// inside one as <c>%25</c> and a comma as <c>%2C</c>.
    /// </param>
    public void Forget(string series)
    {
        lock (latest) latest.Remove(series);
    }

    /// <summary>Adds all rows, or none if one is refused, so that a corrected batch can be sent again.</summary>
    internal IReadOnlyList<Prediction> PredictMany(IReadOnlyDictionary<string, object?>[] rows)
    {
        Dictionary<string, (double? Instant, double[][] Columns)> pending = [];
        lock (latest)
        {
            IReadOnlyList<Prediction> predictions =
                rows is [var only] ? [predictor.Predict(InputsOf(only, 0))] : predictor.PredictMany([.. rows.Select(InputsOf)]);
            foreach ((string name, var newest) in pending) latest[name] = newest;
            return predictions;
        }

        Dictionary<string, object?> InputsOf(IReadOnlyDictionary<string, object?> row, int index)
        {
            var record = new SeriesRecord(row, rows.Length == 1 ? "the row" : $"row {index + 1}", reading, missing);
            string name = record.Series(window.Groups());
            double? instant = window.TimeColumn is { } time ? record.Time(time).Instant : null;
            (double? before, double[][]? earlier) = (pending.ContainsKey(name) ? pending : latest).GetValueOrDefault(name);
            if (instant <= before) throw record.Invalid(window.TimeColumn!.Name, "is not later than the last row of its series");
            double[][] columns = [.. window.Columns.Select((column, at) =>
                (earlier?[at] ?? []).Append(record.Number(column)).TakeLast(window.Rows).ToArray())];
            (var inputs, var statistics) = (new Dictionary<string, object?>(row), new double[window.Statistics.Count]);
            for (int at = 0; at < columns.Length; at++)
            {
                window.Compute(columns[at], statistics);
                for (int i = 0; i < statistics.Length; i++) inputs[added[(at * statistics.Length) + i]] = statistics[i];
            }

            pending[name] = (instant, columns);
            return inputs;
        }
    }
}
