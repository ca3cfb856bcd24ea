using System.Text;
using OpenTelemetry;
using OpenTelemetry.Metrics;

namespace Skein.Hosting.Observability;

/// <summary>Writes metrics in Prometheus's text format, under the names that OpenTelemetry specifies for it. Thread-safe.</summary>
/// <remarks>OpenTelemetry's own exporter has only prerelease versions, which every program that trains would depend on.</remarks>
internal sealed class PrometheusExporter : BaseExporter<Metric>
{
    public const string ContentType = "text/plain; version=0.0.4; charset=utf-8";

    private const int CollectMilliseconds = 10_000;

    private readonly Lock scraping = new();
    private string text = "";

    public PrometheusExporter() => Reader = new BaseExportingMetricReader(this);

    /// <summary>The reader to add to a meter provider, which then owns it.</summary>
    public MetricReader Reader { get; }

    /// <summary>Reads all instruments, and returns their values; null if they cannot be read.</summary>
    public string? Scrape()
    {
        lock (scraping) return Reader.Collect(CollectMilliseconds) ? text : null;
    }

    public override ExportResult Export(in Batch<Metric> batch)
    {
        var output = new StringBuilder();
        WriteHeader(output, "target_info", "gauge", "Target metadata");
        IEnumerable<string> process = ParentProvider.GetResource().Attributes.Select(static pair => FormatLabel(pair.Key, pair.Value));
        WriteSample(output, "target_info", process, 1);

        List<Metric> metrics = [];
        foreach (Metric metric in batch) metrics.Add(metric);
        // The format allows one header for a name, which several meters may share.
        foreach (IGrouping<string, Metric> family in metrics.GroupBy(NameOf).OrderBy(static family => family.Key, StringComparer.Ordinal))
        {
            WriteHeader(output, family.Key, TypeOf(family.First()), family.First().Description);
            foreach (Metric metric in family) WritePoints(output, family.Key, metric);
        }

        text = output.ToString();
        return ExportResult.Success;
    }

    private static string TypeOf(Metric metric) => metric.MetricType switch
    {
        MetricType.LongSum or MetricType.DoubleSum => "counter",
        MetricType.Histogram => "histogram",
        _ => "gauge",
    };

    private static string NameOf(Metric metric)
    {
        string unit = metric.Unit switch
        {
            "" or "1" or ['{', ..] => "",
            "s" => "_seconds",
            "ms" => "_milliseconds",
            "By" => "_bytes",
            _ => $"_{Sanitize(metric.Unit)}",
        };
        string name = WithSuffix(Sanitize(metric.Name), unit);
        return TypeOf(metric) == "counter" ? WithSuffix(name, "_total") : name;

        static string WithSuffix(string name, string suffix) => name.EndsWith(suffix, StringComparison.Ordinal) ? name : name + suffix;
    }

    private static void WritePoints(StringBuilder output, string name, Metric metric)
    {
        foreach (ref readonly MetricPoint point in metric.GetMetricPoints())
        {
            List<string> labels = [FormatLabel("otel_scope_name", metric.MeterName)];
            foreach (KeyValuePair<string, object?> tag in point.Tags) labels.Add(FormatLabel(tag.Key, tag.Value));
            if (metric.MetricType == MetricType.Histogram) WriteHistogram(output, name, labels, point);
            else WriteSample(output, name, labels, ReadValue(metric.MetricType, point));
        }
    }

    private static double ReadValue(MetricType type, in MetricPoint point) => type switch
    {
        MetricType.LongGauge => point.GetGaugeLastValueLong(),
        MetricType.DoubleGauge => point.GetGaugeLastValueDouble(),
        MetricType.LongSum or MetricType.LongSumNonMonotonic => point.GetSumLong(),
        _ => point.GetSumDouble(),
    };

    private static void WriteHistogram(StringBuilder output, string name, List<string> labels, in MetricPoint point)
    {
        long count = 0;
        foreach (HistogramBucket bucket in point.GetHistogramBuckets())
        {
            count += bucket.BucketCount;
            // Prometheus 2 compares bounds as text, and has stored them in OpenMetrics' form, such as 1.0.
            string bound = FormatNumber(bucket.ExplicitBound) + (double.IsInteger(bucket.ExplicitBound) ? ".0" : "");
            WriteSample(output, $"{name}_bucket", labels.Append(FormatLabel("le", bound)), count);
        }

        WriteSample(output, $"{name}_sum", labels, point.GetHistogramSum());
        WriteSample(output, $"{name}_count", labels, count);
    }

    private static void WriteHeader(StringBuilder output, string name, string type, string help) =>
        output.Append(CultureInfo.InvariantCulture, $"# TYPE {name} {type}\n# HELP {name} {Escape(help)}\n");

    private static void WriteSample(StringBuilder output, string name, IEnumerable<string> labels, double value) =>
        output.Append(name).Append('{').AppendJoin(',', labels).Append("} ").Append(FormatNumber(value)).Append('\n');

    private static string FormatNumber(double value) => value switch
    {
        double.PositiveInfinity => "+Inf",
        double.NegativeInfinity => "-Inf",
        _ => value.ToString("r", CultureInfo.InvariantCulture),
    };

    private static string FormatLabel(string name, object? value)
    {
        string escaped = Escape(Convert.ToString(value, CultureInfo.InvariantCulture) ?? "");
        return $"{Sanitize(name)}=\"{escaped.Replace("\"", "\\\"")}\"";
    }

    private static string Escape(string value) => value.Replace("\\", @"\\").Replace("\n", @"\n");

    private static string Sanitize(string name)
    {
        string allowed = string.Concat(name.Select(static letter => char.IsAsciiLetterOrDigit(letter) ? letter : '_'));
        return allowed is [] or [>= '0' and <= '9', ..] ? $"_{allowed}" : allowed;
    }
}
