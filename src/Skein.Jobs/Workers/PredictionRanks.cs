using System.Security.Cryptography;
using Skein.Collectives.Rendezvous;
using Skein.Data.Prediction;
using Skein.Jobs.RemoteRuns;
using Skein.Workloads.Trained.Checkpoints;

namespace Skein.Jobs;

/// <summary>Divides prediction and evaluation among the ranks of a launcher, as <c>skein predict</c> and <c>evaluate</c> do.</summary>
/// <remarks>
/// Both commands take <c>--local-data</c>, and refuse hosts with different models. Each part has a header, and appears when it is complete.
/// A network's predictions may differ from those of one process in the last digit. An output in a bucket gets an empty <c>_SUCCESS</c> when
/// it is complete. In C#, call <c>group.Predict</c> or <c>group.Score</c> on every rank.
/// </remarks>
public static class PredictionRanks
{
    /// <summary>
    /// Predicts this rank's share of the data. In name order, the parts have the rows that <see cref="Predictor.Predict"/> writes. All
    /// ranks must call it, with the same model.
    /// </summary>
    /// <param name="group">The ranks.</param>
    /// <param name="predictor">The model.</param>
    /// <param name="data">A file, a folder or a pattern, with the same content on every host.</param>
    /// <param name="output">A folder or URL such as <c>scores.csv</c>, whose <c>part-00000.csv</c> and so on are replaced.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <returns>The number of rows of all parts.</returns>
    /// <exception cref="InvalidDataException">The data is bad, or differs between hosts. Nothing was written.</exception>
    /// <exception cref="ArgumentException">An option is invalid, or the output holds the input or anything but parts.</exception>
    public static long Predict(this ProcessGroup group, Predictor predictor, string data, string output, PredictionOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(predictor);
        return PredictionBoundary.Run(Divided(options ?? new(), group), divided => RunUrl.Of(output) is { } url
            ? RemotePredictions.Write(predictor, data, url, null, divided, asParts: true)
            : predictor.PredictParts(data, output, divided));
    }

    /// <summary>Scores this rank's share of the data, and returns the score of all rows. All ranks must call it.</summary>
    /// <exception cref="InvalidDataException">The data is bad, or differs between hosts.</exception>
    /// <exception cref="ArgumentException">An option does not apply to the model.</exception>
    public static TaskScore Score(this ProcessGroup group, Predictor predictor, string data, PredictionOptions? options = null)
    {
        ArgumentNullException.ThrowIfNull(predictor);
        return predictor.Score(data, Divided(options ?? new(), group));
    }

    /// <summary>Whether this process is a rank. The only task of <c>srun</c> or <c>mpirun</c> is an ordinary command.</summary>
    internal static bool IsRank => LauncherEnvironment.HasRank()
        && LauncherEnvironment.Read() is { WorldSize: > 1 } or { StoreHostedByLauncher: true };

    internal static PredictionOptions Divided(PredictionOptions options, ProcessGroup? group) =>
        options with { Group = HostData.GroupOf(group, options.LocalData) };

    /// <summary>Refuses hosts with different models under the same path, as after retraining on one of them. Collective.</summary>
    internal static void CheckModel(ReadingGroup group, string model)
    {
        if (group.Size == 1) return;
        string inRun = Path.Combine(model, ModelFolder.Name), folder = Directory.Exists(inRun) ? inRun : model;
        if (CheckpointModel.IsAt(model)) folder = group.Together(() => ModelFolder.Find(model));
        string[] files = [model, Path.Combine(folder, ModelFolder.DescriptionFile), Path.Combine(folder, ModelFolder.WeightsFile)];
        string[] all = group.Run(() => string.Concat(files.Where(File.Exists).Select(static file =>
        {
            using FileStream content = File.OpenRead(file);
            return Convert.ToHexString(SHA256.HashData(content));
        })));
        if (Array.FindIndex(all, other => other != all[0]) is not (>= 0 and var rank)) return;
        throw new UsageException($"the model {model} differs between rank 0 and rank {rank}: give every host the same model");
    }
}
