using System.Runtime.CompilerServices;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>The series of a run's metrics, by name. Not thread-safe.</summary>
/// <param name="create">Creates the series for a new name.</param>
/// <param name="only">The names to keep; null for all.</param>
internal sealed class MetricTable(Func<MetricSeries> create, IReadOnlyCollection<string>? only = null)
{
    /// <summary>The time since the rank's process started training, from which the time axis is made.</summary>
    public const string Clock = "elapsed_seconds";

    private readonly Dictionary<string, MetricSeries> byName = [];
    private readonly List<MetricSeries?> byId = [];
    private MetricSeries? clock;
    private double earlierProcesses;
    private double lastTime;

    /// <summary>The parser whose current line <see cref="Add"/> takes.</summary>
    public MetricParser Line { get; } = new(only);

    /// <summary>The names in order of appearance, and whether their sum is 0.</summary>
    public IEnumerable<(string Name, bool IsZero)> Names =>
        byName.Where(static series => series.Value.Buckets.Length > 0).Select(static series => (series.Key, series.Value.Sum == 0));

    /// <summary>Returns the series of a name; null if there is none.</summary>
    public MetricSeries? Find(string name) => byName.GetValueOrDefault(name);

    /// <summary>Adds those steps of the current <see cref="Line"/> that lie in a range.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void Add(long from, long to)
    {
        (from, to) = (Math.Max(from, Line.FirstStep), Math.Min(to, Line.Step));
        foreach (ref readonly MetricValue value in Line.Values)
        {
            // A line with a non-finite step has no mean, but still has the extremes of its other steps.
            float mean = (float)(double.IsNaN(value.Value) ? (value.Min + value.Max) / 2 : value.Value);
            if (!float.IsFinite(mean)) continue;
            MetricSeries series = SeriesOf(value);
            if (series == clock)
            {
                float time = Continue(value.Value);
                if (from <= to) series.Add(to, time);
            }
            else if (from <= to)
            {
                series.Add(from, to, new MetricBucket((float)value.Min, (float)value.Max, mean, 1));
            }
        }
    }

    private MetricSeries SeriesOf(in MetricValue value)
    {
        while (byId.Count <= value.Id) byId.Add(null);
        if (byId[value.Id] is { } known) return known;
        MetricSeries series = byName[value.Name] = byId[value.Id] = create();
        if (value.Name == Clock) clock = series;
        return series;
    }

    // A process that resumes the run starts its clock at 0 again.
    private float Continue(double time)
    {
        if (time < lastTime) earlierProcesses += lastTime;
        lastTime = time;
        return (float)(earlierProcesses + time);
    }
}
