using System.Collections.Immutable;
using System.Diagnostics.Metrics;

namespace Skein.Training.Telemetry;

/// <summary>
/// The values of one run's latest step. Several jobs may share a process, so a job's values carry its run as a tag, and end with it. The
/// fits outside any job share one instance without a tag. Thread-safe.
/// </summary>
internal sealed class RunGauges : IDisposable
{
    private const string RunTag = "skein.run";

    private static readonly AsyncLocal<RunGauges?> Entered = new();
    private static readonly RunGauges OutsideJobs = new([]);
    private static ImmutableList<RunGauges> running = [OutsideJobs];

    private readonly Lock gate = new();
    private GaugeValues values;

    private RunGauges(KeyValuePair<string, object?>[] tags) => Tags = tags;

    /// <summary>The gauges of the job that the calling code belongs to.</summary>
    public static RunGauges Current => Entered.Value ?? OutsideJobs;

    public KeyValuePair<string, object?>[] Tags { get; }

    /// <summary>Makes a run the <see cref="Current"/> one, until the calling async method returns.</summary>
    /// <param name="run">The run directory or its URL.</param>
    public static RunGauges Enter(string run)
    {
        var gauges = new RunGauges([new(RunTag, run)]);
        ImmutableInterlocked.Update(ref running, all => all.Add(gauges));
        Entered.Value = gauges;
        return gauges;
    }

    /// <summary>Returns one measurement for each run that knows a value.</summary>
    public static IEnumerable<Measurement<double>> Observe(Func<GaugeValues, double?> select)
    {
        foreach (RunGauges run in running)
        {
            if (select(run.Read()) is { } value) yield return new(value, run.Tags);
        }
    }

    /// <summary>Replaces the values. The norm and the distance are not measured in every step, so they stay until they are.</summary>
    public void Set(GaugeValues latest)
    {
        lock (gate) values = latest with { Norm = latest.Norm ?? values.Norm, Distance = latest.Distance ?? values.Distance };
    }

    public void Dispose() => ImmutableInterlocked.Update(ref running, all => all.Remove(this));

    private GaugeValues Read()
    {
        lock (gate) return values;
    }
}

/// <summary>The values of a step that gauges show; null if unknown.</summary>
internal readonly record struct GaugeValues(
    double? Loss, double? LearningRate = null, double? Norm = null, double? Distance = null, double? TimesPlanned = null);
