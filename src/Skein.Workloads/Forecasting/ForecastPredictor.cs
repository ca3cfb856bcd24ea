using Skein.Data;
using Skein.Data.Tables.Series;
using Skein.Preprocessing.Csv;
using Skein.Preprocessing.Inputs;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;

namespace Skein.Workloads.Forecasting;

/// <summary>Forecasts the series of a table, or backtests on them.</summary>
/// <param name="description">The model.</param>
/// <param name="trees">Runs its trees; see <see cref="Forecaster"/>.</param>
/// <param name="model">Disposed with this predictor, or null.</param>
internal sealed class ForecastPredictor(ModelDescription description, Func<float[], int, float[]> trees, IDisposable? model)
    : TaskPredictor(ModelTasks.Forecast, model)
{
    private const int ChunkSeries = 64;

    /// <summary>The columns that follow the series and the time in the output.</summary>
    public static IReadOnlyList<string> Outputs { get; } = ["prediction", "lower", "upper"];

    public Forecaster Forecaster { get; } = Forecaster.Of(description.Preprocessing, description.Architecture.Options, trees);

    internal override bool DividesRows => true;

    internal override bool SkipsBadRows => true;

    internal override IEnumerable<(string Name, TypedCells Cells)> TypedColumns =>
        Plan.Columns.Select(static column => (column.Name, column.ToTypedCells()));

    private ForecastPlan Plan => Forecaster.Plan;

    /// <summary>Returns the forecasts of a table that the model was not fitted to, or else all, with a warning.</summary>
    /// <exception cref="InvalidDataException">The table is bad or too short.</exception>
    public (Backtest Backtest, Notice[] Warnings) BacktestOf(string[] data, PredictionOptions options)
    {
        OwnedSeries rows = Read(data, options).Rows;
        TimeSeries[] series = [.. SeriesFiles.Divide(Plan, rows, options.Notify).OrderBy(static one => one.Name, StringComparer.Ordinal)];
        double from = Forecaster.Calibration.HeldOutFrom;
        if (new Backtest(Plan, series, options.Group, from) is { Count: > 0 } later)
        {
            if (options.Group.Total(series.Count(one => one.Times[0].Instant < from)) > 0)
            {
                options.Notify(NoticeCode.HeldOutRows,
                    $"the rows before {Plan.Time.Format(new(from))} are only history: the model was fitted to them");
            }

            return (later, []);
        }

        return new Backtest(Plan, series, options.Group, double.NegativeInfinity) is { Count: > 0 } all
            ? (all, [new(NoticeCode.AlreadyTrained,
                $"{data[0]} ends before the model's held-out span: if it was trained on these series, the metrics are too good")])
            : throw new InvalidDataException($"{data[0]} is too short for a backtest: a series needs more than {Plan.WarmUp} steps");
    }

    private protected override bool ChoosesHeldOutRows(PredictionOptions options) => true;

    protected override TaskScore Measure(string data, PredictionOptions options)
    {
        (Backtest backtest, Notice[] warnings) = BacktestOf([data], options);
        return backtest.Score(Forecaster.PredictSeries, warnings, options.Group, options.CancellationToken);
    }

    protected override PredictionTable Tabulate(string data, PredictionOptions options)
    {
        (Table table, OwnedSeries rows) = Read([data], options);
        rows.DivideByFirstRow();
        Dictionary<string, long> firstRows = rows.FirstRows();
        TimeSeries[] all = [.. SeriesFiles.Divide(Plan, rows, options.Notify).OrderBy(series => firstRows[series.Name])];
        foreach (Notice notice in Forecaster.Notices(all, options.Group.Total, options.Group.AllGather)) options.Notify(notice);
        // One time of each kind, from all ranks, decides how the column is written.
        SeriesTime[] times = options.Group.Concat(all.SelectMany(static series => series.Times.Skip(series.Values.Length - 1))
            .DistinctBy(static one => (one.Offset, one.Clock % SeriesTime.Day != 0)).ToArray());
        ColumnSpec time = Plan.Time.Notation switch
        {
            TimeNotation.Number => new(Plan.Time.Name, ColumnKind.Number),
            // A column of timestamps has no place for local offsets.
            TimeNotation.Date when times.All(static one => one.Offset is null or 0) => new(Plan.Time.Name, ColumnKind.DateTime)
            {
                IsUtc = times[0].Offset is not null,
                ShowsMidnight = times.Any(static one => one.Clock % SeriesTime.Day != 0),
            },
            _ => new(Plan.Time.Name, ColumnKind.Text),
        };
        ColumnSpec[] timeSpecs =
            Plan.Time.YearColumn is { } year ? [new(year, ColumnKind.Number), new(time.Name, ColumnKind.Number)] : [time];
        ColumnSpec[] groups = KeyTypes.AddTypes(table, [.. Plan.Groups().Select(name => SeriesRows.SpecOfGroup(name, table))], options);
        ColumnSpec[] specs =
        [
            .. groups,
            .. timeSpecs,
            .. Outputs.Select(static name => new ColumnSpec(name, ColumnKind.Number)),
        ];
        return new(table.Files, specs, InOrder(all.Chunk(ChunkSeries).Select(Chunk), options));

        Func<(int, IReadOnlyList<Column>)> Chunk(TimeSeries[] some) => () =>
        {
            List<Column> columns = ColumnsOf(some, time);
            return (columns[0].Length, columns);
        };
    }

    private (Table Table, OwnedSeries Rows) Read(string[] data, PredictionOptions options)
    {
        TableOptions reading = options.Table with { Trained = TableReading.Of(description.Preprocessing) };
        Table[] tables = Array.ConvertAll(data, path => options.OpenShare(path, reading));
        return (tables[0], SeriesFiles.ReadRows(Plan, tables, options.Notify));
    }

    private List<Column> ColumnsOf(TimeSeries[] all, ColumnSpec time)
    {
        (string[] Groups, SeriesTime Time, ForecastValue Value)[] rows =
        [
            .. from series in all
               let groups = SeriesName.Split(series.Name, Plan.Groups().Count)
               from one in Forecaster.PredictFuture(series)
               select (groups, one.Time, one.Value),
        ];
        return
        [
            .. Plan.Groups().Select((name, at) => Column.FromTexts(name, [.. rows.Select(row => row.Groups[at])])),
            .. WriteTimes(Array.ConvertAll(rows, static row => row.Time), time),
            Column.FromNumbers(Outputs[0], Array.ConvertAll(rows, static row => row.Value.Prediction)),
            Column.FromNumbers(Outputs[1], Array.ConvertAll(rows, static row => row.Value.Lower)),
            Column.FromNumbers(Outputs[2], Array.ConvertAll(rows, static row => row.Value.Upper)),
        ];
    }

    private Column[] WriteTimes(SeriesTime[] times, ColumnSpec spec)
    {
        if (spec.Kind != ColumnKind.Text) return [new(spec.Name, spec.Kind, Array.ConvertAll(times, static time => time.Clock))];
        string[] texts = Array.ConvertAll(times, Plan.Time.Format);
        if (Plan.Time.YearColumn is not { } yearColumn) return [Column.FromTexts(spec.Name, texts)];

        var periods = Array.ConvertAll(texts, static text => TimeColumn.SplitPeriod(text)!.Value);
        return
        [
            Column.FromNumbers(yearColumn, Array.ConvertAll(periods, static period => (double)period.Year)),
            Column.FromNumbers(spec.Name, Array.ConvertAll(periods, static period => (double)period.Number)),
        ];
    }
}
