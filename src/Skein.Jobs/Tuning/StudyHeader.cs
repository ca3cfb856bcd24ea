using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Collectives.Files;

namespace Skein.Jobs.Tuning;

/// <summary>The first line of a journal: everything that must stay the same for its trials to be comparable.</summary>
internal static class StudyHeader
{
    private const string JobKey = "job";

    public static JsonObject Of(Study study, TrialRunner runner) => new()
    {
        ["format"] = StoredFormat.Study.Name,
        ["version"] = StoredFormat.Study.Version,
        ["space"] = study.Space.ToString(),
        ["sampler"] = JsonNamingPolicy.SnakeCaseLower.ConvertName(study.Sampler.ToString()),
        ["scheduler"] = study.Scheduler is null ? "none" : "asha",
        ["reduction_factor"] = study.Scheduler?.ReductionFactor,
        ["rungs"] = study.Scheduler?.Rungs,
        ["seed"] = study.Seed,
        ["metric"] = runner.Metric,
        ["direction"] = runner.Direction,
        [JobKey] = runner.Job is null ? null : JsonNode.Parse(runner.Job.ToRepeatable().ToJson()),
        // For the dashboard, which does not parse the space.
        ["log_scales"] = new JsonArray(
        [
            .. study.Space.Dimensions
                .Where(static dimension => dimension is RealDimension { IsLog: true } or IntegerDimension { IsLog: true })
                .Select(static dimension => (JsonNode)dimension.Name),
        ]),
    };

    /// <summary>Describes the first setting that differs, such as <c>sampler "tpe", not "grid"</c>; null if none does.</summary>
    public static string? FindDifference(JsonObject stored, JsonObject asked)
    {
        foreach (string key in asked.Concat(stored).Select(static entry => entry.Key).Except(["format", "version"]))
        {
            if (stored[key] is JsonObject before && asked[key] is JsonObject now)
            {
                if (FindDifference(before, now) is { } difference) return difference;
            }
            else if (Text(stored[key]) != Text(asked[key]))
            {
                return $"{key.Replace('_', '-')} {Text(stored[key])}, not {Text(asked[key])}";
            }
        }

        return null;
    }

    private static string Text(JsonNode? value) =>
        value is null ? "unset" : value.GetValueKind() == JsonValueKind.String ? $"'{value}'" : value.ToJsonString();
}
