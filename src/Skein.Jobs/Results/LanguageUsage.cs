using Skein.Workloads.Language;

namespace Skein.Jobs.Results;

/// <summary>Adds to a summary what it says of a language model.</summary>
internal static class LanguageUsage
{
    private const int MaxShownSources = 12;

    /// <summary>Returns the mean number of tokens in a language model's training sample; null for another kind of model.</summary>
    public static double? CountTokensPerSample(Workload? workload) => workload?.TokensPerSample ?? workload?.Language?.Context;

    /// <summary>Returns the metrics that follow from a mean loss on some text.</summary>
    public static OrderedDictionary<string, double> ListMetrics(double loss, TextSize? size)
    {
        OrderedDictionary<string, double> metrics = new() { ["loss"] = loss, ["perplexity"] = Math.Exp(loss) };
        if (size?.ToBitsPerByte(loss) is { } bits) metrics[ScoredText.Metric] = bits;
        return metrics;
    }

    /// <summary>Returns a line with the bits per byte, and those of the first source folders; null without any.</summary>
    public static string? DescribeBitsPerByte(double? whole, IReadOnlyDictionary<string, double>? bySource)
    {
        if (whole is null) return null;
        if (bySource is null) return $"{whole:0.000} bits per byte";
        IEnumerable<string> shown = bySource.Take(MaxShownSources).Select(static one => $"{Notice.Printable(one.Key)} {one.Value:0.000}");
        string rest = bySource.Count > MaxShownSources ? $", and {bySource.Count - MaxShownSources} more in --json" : "";
        return $"{whole:0.000} bits per byte: {string.Join(", ", shown)}{rest}";
    }

    /// <summary>Adds the fields of a language model, if the workload is one.</summary>
    public static TrainSummary Add(TrainSummary summary, Workload workload)
    {
        if (CountTokensPerSample(workload) is not { } tokens) return summary;
        return summary with { Perplexity = Math.Exp(summary.TestLoss), TokensPerSecond = summary.SamplesPerSecond * tokens };
    }
}
