using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Collectives.Files;
using Skein.Core.Runs;
using Skein.Federated.Privacy;

namespace Skein.Cli.Federated;

/// <summary>
/// Writes a federated run's metrics and result. Under differential privacy, only fields known to be covered by epsilon keep their values,
/// so a new field is withheld until it is listed here. The exact figures go to <see cref="ExactFile"/>.
/// </summary>
internal static class PublishedResults
{
    /// <summary>The file of a private run's exact figures, readable only by its owner.</summary>
    public const string ExactFile = RunFiles.OutsideGuarantee;

    // Settings, functions of the noisy models and the public test data, and resource use, which the threat model excludes.
    private static readonly HashSet<string> Covered =
    [
        "workload", "model", "strategy", "world_size", "seed", "epochs", "global_batch_size", "parameter_count", "compression", "restarts",
        "clients", "round", "rounds", "is_applied", "epsilon", "delta", "noise_multiplier", "clip", "parameter_checksum", "run_directory",
        "test_loss", "test_accuracy", "test_rmse", "accuracy_history", "elapsed_seconds", "wall_seconds", "compute_seconds",
        "communication_seconds", "bytes_sent_per_worker", "peak_rss_bytes", "test_data",
    ];

    // Public unless the noise is to hide who participated.
    private static readonly HashSet<string> Participation =
    [
        "workers", "clients_per_round", "updates_dropped", "minimum", "selected", "target", "arrived", "dropped", "late",
        "largest_update_client", "largest_update_times_median",
    ];

    /// <summary>Appends a round's line to <c>metrics.jsonl</c>.</summary>
    public static void AddRound(RunDirectory directory, RoundPrivacy? privacy, object metrics) =>
        directory.AddMetrics(privacy is null ? metrics : Withhold(directory, privacy, metrics));

    /// <summary>Writes <c>summary.json</c> and prints the result.</summary>
    public static void Finish(RunDirectory directory, RoundPrivacy? privacy, TrainSummary summary, bool json)
    {
        object result = summary;
        if (privacy is not null)
        {
            JsonObject fields = Withhold(directory, privacy, summary);
            fields["loss_history"] = new JsonArray(new JsonNode?[summary.LossHistory.Count]);
            fields["privacy"] = JsonSerializer.SerializeToNode(privacy.Scope);
            fields["noise_is_seeded"] = privacy.NoiseIsSeeded;
            result = fields;
        }

        directory.Write(RunFiles.Summary, result);
        if (json) Console.WriteLine(JsonSerializer.Serialize(result, TrainSummary.Json));
        else Console.WriteLine(privacy is null ? summary.ForPeople() : Describe(summary, privacy));
    }

    private static JsonObject Withhold(RunDirectory directory, RoundPrivacy privacy, object figures)
    {
        JsonObject fields = JsonSerializer.SerializeToNode(figures, TrainSummary.Json)!.AsObject();
        fields.Insert(0, "notice", "exact figures, outside the privacy guarantee: do not publish this file");
        string path = Path.Combine(directory.FullPath, ExactFile);
        if (!File.Exists(path)) DurableFile.Write(path, static _ => { }, ownerOnly: true);
        File.AppendAllText(path, fields.ToJsonString() + "\n");
        fields.RemoveAt(0);
        foreach (string name in fields.Select(static field => field.Key).ToArray())
        {
            if (!Covered.Contains(name) && (privacy.Scope == PrivacyScope.Clients || !Participation.Contains(name))) fields[name] = null;
        }

        return fields;
    }

    private static string Describe(TrainSummary summary, RoundPrivacy privacy) =>
        $"{summary.Workload} {summary.Model}, {summary.Strategy}: {summary.Rounds} rounds in {summary.WallSeconds:0.00} s"
        + (double.IsFinite(summary.TestLoss) ? $", test loss {summary.TestLoss:0.0000}" : "")
        + (summary.TestAccuracy is { } accuracy ? $", test accuracy {accuracy:0.0000}" : "")
        + $"\nepsilon {privacy.Epsilon:0.####} at delta {privacy.Delta}, noise multiplier {privacy.NoiseMultiplier:0.#####}"
        + (privacy.NoiseIsSeeded ? " (not a guarantee: the noise follows from --seed)" : "")
        + $"\nresults in {summary.RunDirectory}; figures that epsilon does not cover are in {ExactFile}";
}
