using System.Text.Json;

namespace Skein.Core.Runs;

/// <summary>What a fit counts, and how far. <c>config.json</c> stores it as <c>progress</c>, so that all displays agree.</summary>
/// <param name="StepName">The noun for one step, such as <c>step</c>, <c>round</c> or <c>candidate</c>.</param>
/// <param name="Steps">The number of the last step; null if it is unknown.</param>
internal sealed record StepPlan(string StepName, long? Steps)
{
    public const string OptimizerStep = "step";

    /// <summary>The number of epochs that the steps span; null for a fit without epochs.</summary>
    public int? Epochs { get; init; }

    /// <summary>Whether early stopping may end the fit before <see cref="Steps"/>.</summary>
    public bool StopsEarly { get; init; }

    /// <summary>Whether <see cref="Steps"/> is only a distant limit, as for trees with a validation loss.</summary>
    public bool IsOpenEnded { get; init; }

    /// <summary>The model that each step fits; null if all steps fit the same one.</summary>
    public IReadOnlyList<string>? Candidates { get; init; }

    /// <summary>Whether the steps are an optimizer's, with batches and epochs.</summary>
    internal bool HasBatches => StepName == OptimizerStep;

    /// <summary>Whether the fit should end near <see cref="Steps"/>.</summary>
    internal bool HasKnownLength => Steps > 0 && !IsOpenEnded;

    /// <summary>Whether the past steps predict the remaining time. One candidate may take a hundred times as long as another.</summary>
    internal bool HasKnownDuration => HasKnownLength && Candidates is null;

    /// <summary>Reads the plan from the content of <c>config.json</c>.</summary>
    public static StepPlan Read(JsonElement configuration)
    {
        JsonElement stored = configuration.Object("progress");
        if (stored.Text("step_name") is not { } name) return Infer(configuration);
        bool hasCandidates = stored.TryGetProperty("candidates", out JsonElement candidates) && candidates.ValueKind == JsonValueKind.Array;
        return new(name, (long?)stored.Number("steps"))
        {
            Epochs = (int?)stored.Number("epochs"),
            StopsEarly = IsTrue("stops_early"),
            IsOpenEnded = IsTrue("is_open_ended"),
            Candidates = hasCandidates ? [.. candidates.EnumerateArray().Select(static candidate => candidate.ToString())] : null,
        };

        bool IsTrue(string field) => stored.TryGetProperty(field, out JsonElement value) && value.ValueKind == JsonValueKind.True;
    }

    /// <summary>Returns the candidate of a one-based step, or null.</summary>
    public string? FindCandidate(long step) => step >= 1 && step <= Candidates?.Count ? Candidates[(int)step - 1] : null;

    // Not every run stores a plan: federations and users' programs do not.
    private static StepPlan Infer(JsonElement configuration)
    {
        string? model = configuration.Text("model");
        if ((configuration.Number("rounds") ?? configuration.Number("clients")) is not null)
        {
            double? rounds = configuration.Number("rounds") ?? configuration.Number("trees");
            return new("round", (long?)rounds) { StopsEarly = model == "trees", IsOpenEnded = model == "trees" };
        }

        double? limit = configuration.Number("max_steps") ?? configuration.Number("planned_steps");
        // The epochs and the batch size of these models are placeholders.
        if (model is "trees" or "auto" or "als" or "spikes") return new("round", (long?)limit);

        double? epochs = configuration.Number("epochs");
        double? batches = configuration.Number("train_samples") / configuration.Number("batch_size");
        double? whole = epochs * Math.Ceiling(batches ?? double.NaN);
        double? steps = whole is > 0 and < double.PositiveInfinity ? Math.Min(whole.Value, limit ?? double.MaxValue) : limit;
        return new(OptimizerStep, (long?)steps) { Epochs = (int?)epochs };
    }
}
