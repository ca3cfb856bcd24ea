using Skein.Core.Runs;

namespace Skein.Workloads.Tasks;

/// <summary>Names the units of a job's metrics. Stored runs and studies are compared by these words, so they must not change.</summary>
internal static class MetricUnits
{
    /// <summary>Returns the units of the loss, and of those <paramref name="metrics"/> that are not plain ratios.</summary>
    public static OrderedDictionary<string, string> List(TaskData data, IEnumerable<string> metrics)
    {
        string loss = data.Task.GetLossUnit(data);
        OrderedDictionary<string, string> units = new() { [TaskMetric.Loss.Name] = loss };
        foreach (string metric in metrics)
        {
            if (metric == "perplexity") units[metric] = $"exponential of {loss}";
            if (metric is "rmse" or "mae" && data.Options.Target is { } target) units[metric] = target;
        }

        return units;
    }

    /// <summary>Returns the unit of the loss that the tokenizer or the target of loaded data implies.</summary>
    public static string InferLossUnit(TaskData data)
    {
        if (data.Network?.Language?.Tokenizer is { } tokenizer) return RunMeasures.FormatTokenUnit(tokenizer);
        if (data.Splits?.Target is not { IsAbsent: false } target) return RunMeasures.FormatOwnUnit(data.Task.Name);
        string function = target switch
        {
            { IsClassification: true } => "cross-entropy of",
            { IsSkewed: true } => data.Network is null ? "squared error of scaled" : "Tweedie deviance of scaled",
            { Center: 0, Spread: 1 } => "squared error of",
            _ => "squared error of standardized",
        };
        return $"{function} {Describe(target)}";
    }

    /// <summary>Returns the target's name, with any weights.</summary>
    public static string Describe(Target target) => target.IsWeighted ? $"{target.Name}, weighted by {target.WeightColumn}" : target.Name;
}
