using Skein.Training;
using Skein.Workloads;
using Skein.Workloads.Language;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>Adds to a summary what it says of a language model.</summary>
/// <remarks>
/// <c>model_flops_utilization</c> divides the model's FLOP/s by the machine's peak. Each token counts as 6N + 12 × layers × width × context
/// FLOPs, where N is the number of non-embedding parameters (Chowdhery et al. 2022). The peak is measured after training, by running FP32
/// matrix multiplications on all workers at once for half a second.
/// </remarks>
internal static class LanguageUsage
{
    private const int MostShownSources = 12;

    /// <summary>
    /// Returns the floating-point operations in a second that all workers together could do; 0 where nobody asks. All ranks call it, at the
    /// same time.
    /// </summary>
    public static double MeasurePeak(Strategy strategy, Workload workload, Device device) => workload.Language is null
        ? 0
        // At once on all: workers that share cores then share what these can do.
        : strategy.Gather([PeakFlops.Measure(device)]).Sum(static rank => rank[0]);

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
        IEnumerable<string> shown = bySource.Take(MostShownSources).Select(static one => $"{Notice.Printable(one.Key)} {one.Value:0.000}");
        string rest = bySource.Count > MostShownSources ? $", and {bySource.Count - MostShownSources} more in --json" : "";
        return $"{whole:0.000} bits per byte: {string.Join(", ", shown)}{rest}";
    }

    /// <summary>Adds the fields of a language model, if the workload is one.</summary>
    public static TrainSummary Add(TrainSummary summary, Workload workload, double peak)
    {
        if (CountTokensPerSample(workload) is not { } tokens) return summary;
        double tokensPerSecond = summary.SamplesPerSecond * tokens;
        double? flops = workload.Models.First(model => model.Name == summary.Model).FlopsPerToken;
        return summary with
        {
            Perplexity = Math.Exp(summary.TestLoss),
            TokensPerSecond = tokensPerSecond,
            ModelFlopsUtilization = tokensPerSecond * flops / peak,
        };
    }
}
