using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Core.Runs;

namespace Skein.Core.Migrations;

/// <summary>
/// Corrects a study of a release up to 347dc2e8 that ranked a regression's trees and networks by their losses, whose units differ. The
/// trials' summaries also have the RMSE.
/// </summary>
internal static partial class MixedLossStudy
{
    /// <summary>The key that marks the first line of a corrected journal.</summary>
    public const string Key = "rescored_from";

    private const string Metric = "rmse";

    /// <summary>Returns the study with the RMSE as its metric; null if it needs no correction, or a trial's summary is gone.</summary>
    public static StoredStudy? Rescore(string directory, StoredStudy study)
    {
        bool minimizesLoss = study.Header.Text("metric") == "loss" && study.Header.Text("direction") == "minimize";
        if (!minimizesLoss || !ChoiceOfLearners().IsMatch(study.Header.Text("space") ?? "")) return null;

        SortedDictionary<int, JsonElement> trials = new(study.Trials);
        bool hasErrors = false;
        foreach ((int number, JsonElement trial) in study.Trials)
        {
            if (trial.Text("unit") is not null) return null;
            if (trial.Number("value") is null) continue;
            JsonElement summary = RunReader.ReadObject(StudyFiles.TrialFolder(directory, study.Header, number), RunFiles.Summary);
            double? error = summary.Object("validation_metrics").Number(Metric);
            if (error is null && trial.Text("state") != "running") return null;
            hasErrors |= error is not null;
            trials[number] = ReplaceValues(trial, error);
        }

        if (!hasErrors) return null;
        JsonObject header = JsonObject.Create(study.Header)!;
        header["metric"] = Metric;
        header[Key] = "loss";
        return new(JsonElement.Parse(header.ToJsonString()), trials);
    }

    // Only the latest rung's summary is kept, so it stands for the earlier ones too.
    private static JsonElement ReplaceValues(JsonElement trial, double? error)
    {
        JsonObject changed = JsonObject.Create(trial)!;
        int rungs = error is not null && changed["values"] is JsonArray values ? values.Count : 0;
        changed["value"] = error;
        changed["values"] = new JsonArray([.. Enumerable.Range(0, rungs).Select(_ => (JsonNode?)error)]);
        return JsonElement.Parse(changed.ToJsonString());
    }

    [GeneratedRegex(@"\bmodel=choice\((?=[^)]*,)[^)]*\b(trees|auto)\b")]
    private static partial Regex ChoiceOfLearners();
}
