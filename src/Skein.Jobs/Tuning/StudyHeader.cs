using System.Security.Cryptography;
using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Core.Migrations;
using Skein.Jobs.Migrations;
using Skein.Jobs.Tuning.Space;
using Skein.Jobs.Tuning.Trials;

namespace Skein.Jobs.Tuning;

/// <summary>The first line of a journal: everything that must stay the same for its trials to be comparable.</summary>
internal static class StudyHeader
{
    public const string DataKey = "data_sha256", CheckpointDirectoryKey = "checkpoint_dir", DataRulesKey = "default_data_rules";
    public const string ResolvedKey = "resolved", RefitKey = "extended_refit";

    public const string JobKey = "job";
    private const int IdLength = 8;

    private static readonly string[] OfFormat = ["format", "version", MixedLossStudy.Key];

    /// <summary>Returns the header of a new study, with a new identity.</summary>
    public static JsonObject Of(Study study, TrialRunner runner)
    {
        JsonObject header = Settings(study, runner);
        runner.AddTo(header);
        return header;
    }

    /// <summary>Returns a study's identity; null if it has stored none.</summary>
    /// <exception cref="FormatException">It is not an identity, and so not safe in a path or a job's name.</exception>
    public static string? IdOf(JsonObject header) => (string?)header[StudyFiles.IdKey] is not { } id ? null
        : id.Length == IdLength && id.All(char.IsAsciiHexDigitLower) ? id
        : throw new FormatException();

    /// <summary>Checks that a stored study has the settings and the data that are asked for now.</summary>
    /// <exception cref="UsageException">It does not.</exception>
    public static void CheckSame(JsonObject stored, JsonObject asked, string directory)
    {
        // A study without an identity does not record where its trials are.
        string[] unknown = IdOf(stored) is null ? [StudyFiles.TrialDirectoryKey, CheckpointDirectoryKey] : [];
        // Data with a checksum may have moved.
        string[] hashed =
        [
            .. (asked[DataKey]?.AsObject() ?? []).Where(input => input.Value is not null && stored[DataKey]?[input.Key] is not null)
                .Select(static input => input.Key),
        ];
        string[] kept = [StudyFiles.IdKey, DataKey, DataRulesKey, JobOption.KeyOf(DataRules.Option), ResolvedKey, RefitKey];
        if (FindDifference(stored, asked, [.. kept, .. unknown, .. hashed]) is { } difference)
        {
            throw new UsageException(
                $"the study in {directory} has {difference}: resume it with its own settings, or choose another --run-dir");
        }

        if (hashed.FirstOrDefault(key => Text(stored[DataKey]![key]) != Text(asked[DataKey]![key])) is { } changed)
        {
            (JsonNode? before, JsonNode? now) = (stored[JobKey]?[changed], asked[JobKey]![changed]);
            throw Text(before) == Text(now) ? StudyData.Changed((string)now!) : new UsageException(
                $"the study in {directory} began with {Text(before)}, and {Text(now)} has other content: resume it with its own data, or "
                + "choose another --run-dir");
        }
    }

    private static JsonObject Settings(Study study, TrialRunner runner) => new()
    {
        ["format"] = StoredFormat.Study.Name,
        ["version"] = StoredFormat.Study.Version,
        [StudyFiles.IdKey] = RandomNumberGenerator.GetHexString(IdLength, lowercase: true),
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
    private static string? FindDifference(JsonObject stored, JsonObject asked, string[] ignored)
    {
        foreach (string key in asked.Concat(stored).Select(static entry => entry.Key).Except([.. OfFormat, .. ignored]))
        {
            if (stored[key] is JsonObject before && asked[key] is JsonObject now)
            {
                if (FindDifference(before, now, ignored) is { } difference) return difference;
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
