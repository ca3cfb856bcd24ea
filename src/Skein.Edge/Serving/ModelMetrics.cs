using System.Collections.Concurrent;
using System.Diagnostics.Metrics;
using System.Runtime.CompilerServices;
using Skein.Data;
using Skein.Preprocessing.Inputs;
using Tag = System.Collections.Generic.KeyValuePair<string, object?>;
using Totals = System.Collections.Generic.Dictionary<Skein.Data.UnusualValue, (long Count, long Values)>;

namespace Skein.Edge.Serving;

/// <summary>
/// The instruments of one served model. Values are counted by each version's <see cref="ColumnMonitor"/>s and added up when an exporter
/// reads them, so that the counters cost a request nothing more and continue across reloads. Thread-safe.
/// </summary>
/// <remarks>
/// Every missing value counts as unusual, even if the training data had some. A truncated text counts as out of range. The other kinds are
/// <c>unseen</c>, for a new category, and <c>notation</c>, for another format than in training. The share covers the last minute or two.
/// Each instrument has the tag <c>skein.model.name</c>, and the duration of a failed call also has <c>error.type</c>.
/// </remarks>
internal sealed class ModelMetrics
{
    public const string MeterName = "Skein.Edge";

    private static readonly TimeSpan Window = TimeSpan.FromMinutes(1);

    // A meter never releases an observable instrument. Its models therefore share theirs, so that a disposed model leaves nothing behind.
    private static readonly ConditionalWeakTable<Meter, Lazy<ObservedModels>> OfMeters = [];

    private readonly ObservedModels observed;
    private readonly object gate = new();
    private readonly Tag model;
    private readonly TimeProvider time;
    private readonly Histogram<double> duration;
    private readonly Counter<long> reloads;
    private readonly List<ModelVersion> versions = [];
    private readonly Totals retired = [];

    // The totals at the starts of the previous and of the current window.
    private Totals previous = [], latest = [];
    private long windowStart;

    public ModelMetrics(Meter meter, string name, TimeProvider time)
    {
        (model, this.time, windowStart) = (new("skein.model.name", name), time, time.GetTimestamp());
        duration = meter.CreateHistogram(
            "skein.serving.duration", "s", "Time of a call that predicts for one record or a batch", null,
            new InstrumentAdvice<double> { HistogramBucketBoundaries = [1e-5, 3e-5, 1e-4, 3e-4, 1e-3, 3e-3, 0.01, 0.03, 0.1, 0.3, 1, 3] });
        reloads = meter.CreateCounter<long>("skein.serving.reloads", "{file}", "New versions that were loaded or refused");
        observed = OfMeters.GetValue(meter, static meter => new(() => new ObservedModels(meter))).Value;
    }

    /// <summary>Whether anybody listens to the durations.</summary>
    public bool IsTimed => duration.Enabled;

    public void RecordDuration(TimeSpan elapsed, Exception? failure)
    {
        if (failure is null) duration.Record(elapsed.TotalSeconds, model);
        else duration.Record(elapsed.TotalSeconds, model, new Tag("error.type", failure.GetType().FullName));
    }

    public void CountReload(string result) => reloads.Add(1, model, new Tag("skein.reload.result", result));

    /// <summary>Starts counting the values of a version.</summary>
    public void Add(ModelVersion version)
    {
        lock (gate)
        {
            versions.Add(version);
            observed.Add(this);
        }
    }

    /// <summary>Keeps the counts of a version that predicts no more.</summary>
    public void Retire(ModelVersion version)
    {
        lock (gate)
        {
            versions.Remove(version);
            AddTo(retired, version);
            if (versions.Count == 0) observed.Remove(this);
        }
    }

    private static void AddTo(Totals totals, ModelVersion version)
    {
        foreach (ColumnMonitor monitor in version.Monitors)
        {
            foreach ((UnusualValue key, long unusual) in monitor.Counts)
            {
                (long count, long values) = totals.GetValueOrDefault(key);
                // A column that had gaps in training drifts too if it gets more of them.
                totals[key] = (count + (key.Kind == UnusualKind.Missing ? monitor.Empty : unusual), values + monitor.Rows);
            }
        }
    }

    private Totals Sum()
    {
        lock (gate)
        {
            var totals = new Totals(retired);
            foreach (ModelVersion version in versions) AddTo(totals, version);
            return totals;
        }
    }

    private IEnumerable<Measurement<long>> Values() => Sum().Where(static total => total.Key.Kind == UnusualKind.Missing)
        .Select(total => new Measurement<long>(total.Value.Values, model, new Tag("skein.column.name", total.Key.Column)));

    private IEnumerable<Measurement<long>> Unusual() => Sum().Select(total => new Measurement<long>(total.Value.Count, TagsOf(total.Key)));

    private Measurement<int>[] Sessions()
    {
        lock (gate) return [new(versions.Count, model)];
    }

    private List<Measurement<double>> Shares()
    {
        lock (gate)
        {
            Totals totals = Sum();
            if (time.GetElapsedTime(windowStart) >= Window) (previous, latest, windowStart) = (latest, totals, time.GetTimestamp());
            List<Measurement<double>> shares = [];
            foreach ((UnusualValue key, (long count, long values)) in totals)
            {
                (long countBefore, long valuesBefore) = previous.GetValueOrDefault(key);
                if (values > valuesBefore) shares.Add(new((double)(count - countBefore) / (values - valuesBefore), TagsOf(key)));
            }

            return shares;
        }
    }

    private Tag[] TagsOf(UnusualValue key) =>
    [
        model, new("skein.column.name", key.Column),
        new("skein.value.kind", key.Kind == UnusualKind.OutOfRange ? "out_of_range" : key.Kind.ToString().ToLowerInvariant()),
    ];

    /// <summary>The observable instruments of a meter, which report on every model that has a version in memory.</summary>
    private sealed class ObservedModels
    {
        private readonly ConcurrentDictionary<ModelMetrics, bool> models = [];

        public ObservedModels(Meter meter)
        {
            meter.CreateObservableCounter(
                "skein.serving.values", OfAll(static one => one.Values()), "{value}", "Values that were read in a column");
            meter.CreateObservableCounter(
                "skein.serving.unusual_values", OfAll(static one => one.Unusual()), "{value}", "Unseen, missing and out-of-range values");
            meter.CreateObservableGauge(
                "skein.serving.unusual_share", OfAll(static one => one.Shares()), "1",
                "Share of a column's recent values that were unusual");
            meter.CreateObservableGauge(
                "skein.serving.sessions", OfAll(static one => one.Sessions()), "{session}", "Versions of the model that are in memory");
        }

        public void Add(ModelMetrics model) => models[model] = true;

        public void Remove(ModelMetrics model) => models.TryRemove(model, out _);

        private Func<IEnumerable<Measurement<T>>> OfAll<T>(Func<ModelMetrics, IEnumerable<Measurement<T>>> measure) where T : struct =>
            () => models.Keys.SelectMany(measure);
    }
}
