using System.Text.Json;
using Skein.Core.Runs;
using Skein.Data.Preprocessing.Plan;
using Skein.Training.Checkpointing;
using Skein.Workloads.Tables;

namespace Skein.Workloads.Migrations;

/// <summary>Finds how a run of release 347dc2e8 has read the text of its table, which its <c>job.json</c> does not say.</summary>
internal static class ReleasedTextChoice
{
    /// <summary>Returns that choice as resolved values of the named group; null if the run made none.</summary>
    public static string? Recover(string run, string group, string model)
    {
        if (FindTextChoice(run, model) is not { } choice) return null;
        var values = new ResolvedValues();
        TableNetworkTask.RecordChoice(values.Open(group, TableModels.WorkloadName, model), choice);
        return values.Format();
    }

    // The file names the model that Skein chose for a table's text, but that name as an option reads the text in another way.
    private static NgramUse? FindTextChoice(string run, string model)
    {
        JsonElement configuration = RunReader.ReadObject(run, RunFiles.Configuration);
        if (configuration.Text("workload") != TableModels.WorkloadName || ReadTrainedChoice(run) is not { } trained) return null;
        if (model != TableModels.Linear) return trained == NgramUse.Embedded ? trained : null;
        if (trained == NgramUse.Multiplied) return trained;
        return LeavesModelOpen(configuration) ? NgramUse.Leading : null;
    }

    private static NgramUse? ReadTrainedChoice(string run)
    {
        try
        {
            // The model of a run without a summary is that of an earlier job.
            if (File.Exists(Path.Combine(run, RunFiles.Summary)))
            {
                TablePreprocessor? table = InitialModel.Open(Path.Combine(run, RunFiles.ModelFolder)).Table;
                return table is null ? null : TableNetworkTask.FindChoice(table);
            }

            var checkpoints = new CheckpointFolder(new FolderStorage(Path.Combine(run, RunFiles.CheckpointFolder)));
            return checkpoints.FindLatestIntact(static _ => { }) is { } index ? InferChoice(index) : null;
        }
        catch (Exception error) when (error is IOException or InvalidDataException or ArgumentException or UnauthorizedAccessException)
        {
            // A job does not need the results of its earlier run.
            return null;
        }
    }

    private static NgramUse InferChoice(CheckpointIndex index)
    {
        if (HasTensor("model.products.")) return NgramUse.Multiplied;
        bool isEmbedded = HasTensor("model.layers.0.tokens.0.") && !HasTensor("model.layers.0.tokens.0.convolution.");
        return isEmbedded ? NgramUse.Embedded : NgramUse.Never;

        bool HasTensor(string prefix) => index.Tensors.Any(tensor => tensor.Name.StartsWith(prefix, StringComparison.Ordinal));
    }

    private static bool LeavesModelOpen(JsonElement configuration)
    {
        if (!configuration.TryGetProperty("command", out JsonElement command) || command.ValueKind != JsonValueKind.Array) return false;
        string[] words = [.. command.EnumerateArray().Select(static word => word.ToString().Split('=')[0])];
        return words is ["train", ..] && words.Contains("--target") && !words.Intersect(["--model", "--config"]).Any();
    }
}
