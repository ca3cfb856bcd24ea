namespace Skein.Jobs;

/// <summary>One of the models that <c>--model auto</c> has tried.</summary>
public sealed record CandidateSummary
{
    /// <summary>The kind of model: <c>linear</c>, <c>trees</c>, <c>deep-trees</c> or <c>mlp</c>.</summary>
    public required string Model { get; init; }

    /// <summary>The model's share of the blend, from 0 (dropped) to 1. The weights add up to 1.</summary>
    public double Weight { get; init; }

    /// <summary>
    /// The model's metrics on the rows that chose the blend. They are optimistic, because those rows also stopped its training.
    /// </summary>
    public required IReadOnlyDictionary<string, double> ValidationMetrics { get; init; }

    /// <summary>Returns a table of the candidates; null if there are none.</summary>
    internal static string? Format(IReadOnlyList<CandidateSummary>? candidates)
    {
        if (candidates is not [var first, ..]) return null;
        string[] metrics = [.. first.ValidationMetrics.Keys.Where(static name => name is "accuracy" or "auc" or "rmse" or "mae")];
        return $"candidate      weight  validation {string.Join(", ", metrics)}" + string.Concat(candidates.Select(one =>
            $"\n{one.Model,-13}  {one.Weight,6:0.00}  {string.Join(", ", metrics.Select(name => $"{one.ValidationMetrics[name]:G4}"))}"));
    }
}
