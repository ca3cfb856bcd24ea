using System.Text.Json.Nodes;
using Skein.Preprocessing.Series;
using Skein.Preprocessing.Series.Forecasting;
using Skein.Workloads.Recovery;

namespace Skein.Workloads.Forecasting;

/// <summary>What all ranks know of a job's series.</summary>
/// <param name="Preprocessing">That of the model: of a table of the trees' features, with the plan.</param>
/// <param name="StoppingFrom">The instant before which the trees are trained.</param>
/// <param name="TestFrom">The instant up to which they are stopped and calibrated, and after which they are scored.</param>
/// <param name="Checksum">Identifies the values of all ranks' series.</param>
/// <param name="Lines">Describe the data for the user.</param>
/// <param name="Notices">The findings of the preparation.</param>
/// <param name="Columns">What becomes of each column.</param>
internal sealed record SeriesOutline(
    JsonObject Preprocessing, double StoppingFrom, double TestFrom, uint Checksum, string[] Lines, Notice[] Notices, ColumnUsage Columns);

/// <summary>A job's prepared series.</summary>
/// <param name="Plan">Their plan.</param>
/// <param name="Outline">The rest of what all ranks know.</param>
/// <param name="Series">This rank's series, by name, so that the order of the rows does not matter.</param>
internal sealed record ForecastData(ForecastPlan Plan, SeriesOutline Outline, TimeSeries[] Series)
{
    // The fields of a kept series. Its columns follow.
    private const int NameField = 0, ValuesField = 1, TimesField = 2;

    /// <summary>Prepares the series or follows the run's decisions, unless an elastic job has kept the series. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad, irregular or too short.</exception>
    /// <exception cref="ArgumentException">A column has two purposes.</exception>
    public static ForecastData Open(TaskOptions options)
    {
        var kept = (KeptRecords<SeriesOutline>?)options.Kept;
        if (kept?.Recover(options, () => ForecastPreparation.OpenTables(options)) is var (outline, records))
        {
            var plan = ForecastPlan.Of(outline.Preprocessing);
            return new(plan, outline, Array.ConvertAll(records, record => Unpack(record, plan)));
        }

        ForecastDecisions? stored = options.Decisions?.Find<ForecastDecisions>(ForecastDecisions.Name);
        ForecastData data = stored?.Follow(options) ?? new ForecastPreparation(options).Finish();
        kept?.Keep(data.Outline, data.Pack(options.Group), options);
        return data;
    }

    private static TimeSeries Unpack(PackedRecord record, ForecastPlan plan)
    {
        string name = new(record.Read<char>(NameField));
        double[][] columns = [.. Enumerable.Range(TimesField + 1, plan.Columns.Count).Select(at => record.Read<double>(at).ToArray())];
        return new(name, plan.Frequency, [.. record.Read<double>(ValuesField)], [.. record.Read<SeriesTime>(TimesField)], columns);
    }

    private RecordWriter Pack(ReadingGroup group)
    {
        long[] starts = group.Starts(Series.Sum(static series => (long)series.Values.Length));
        ulong placesPerStep = ulong.MaxValue / (ulong)starts[^1];
        long stepsBefore = starts[group.Rank];
        var records = new RecordWriter();
        foreach (TimeSeries series in Series)
        {
            // A series goes to the rank that has its middle, which shares a few long ones best.
            records.Begin((ulong)(stepsBefore + (series.Values.Length / 2)) * placesPerStep);
            stepsBefore += series.Values.Length;
            records.Add<char>(series.Name);
            records.Add<double>(series.Values);
            records.Add<SeriesTime>(series.Times);
            foreach (double[] column in series.Columns) records.Add<double>(column);
        }

        return records;
    }
}
