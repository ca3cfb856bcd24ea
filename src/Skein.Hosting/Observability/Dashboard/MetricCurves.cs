namespace Skein.Hosting.Observability.Dashboard;

/// <summary>Numbers of a run, as they are drawn.</summary>
/// <remarks>A long curve is drawn as a mean with a min–max band. The chart's axis range excludes outliers, and the chart says so.</remarks>
/// <param name="Width">How many steps a point stands for.</param>
/// <param name="Steps">The middle of those steps, for each point.</param>
/// <param name="Seconds">How long after the beginning they were done; null where the run does not tell.</param>
/// <param name="Curves">The numbers by name.</param>
internal sealed record MetricCurves(
    long Width, IReadOnlyList<double> Steps, IReadOnlyList<float>? Seconds, IReadOnlyDictionary<string, MetricCurve> Curves);

/// <summary>One number at each point; null at those without.</summary>
internal sealed record MetricCurve
{
    public MetricCurve(IEnumerable<MetricBucket> buckets, long width)
    {
        MetricBucket[] all = [.. buckets];
        Mean = Of(static bucket => bucket.Mean);
        if (width > 1 || Array.Exists(all, static bucket => bucket.Low < bucket.High))
        {
            (Low, High) = (Of(static bucket => bucket.Low), Of(static bucket => bucket.High));
        }

        float?[] Of(Func<MetricBucket, float> value) =>
            [.. all.Select(bucket => bucket.Count > 0 ? value(bucket) : (float?)null)];
    }

    public IReadOnlyList<float?> Mean { get; }

    /// <summary>The smallest of the steps of a point; null where each is one step.</summary>
    public IReadOnlyList<float?>? Low { get; }

    /// <summary>The largest of them.</summary>
    public IReadOnlyList<float?>? High { get; }
}
