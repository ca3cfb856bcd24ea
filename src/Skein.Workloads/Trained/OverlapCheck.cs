using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Data;
using Skein.Data.Images;
using Skein.Workloads.Images;

namespace Skein.Workloads.Trained;

/// <summary>
/// Judges an evaluation by the run directory around a model, which itself holds nothing of its rows. The rows of tables and of image
/// classifiers are compared with the run's <see cref="TrainedSamples"/>. Where those cannot tell, the path of the data may.
/// </summary>
internal sealed class OverlapCheck : IOverlapCheck
{
    private readonly string? run;
    private readonly TrainedSamples? trained;
    private readonly HashSet<long> hashes = [];
    private readonly TablePreprocessor? table;
    private readonly ImagePreprocessing? images;
    private readonly bool[] placeholders = [];
    private long compared, matches;

    /// <param name="model">A run directory, or a model in any other form.</param>
    public OverlapCheck(string model)
    {
        string folder = Path.TrimEndingDirectorySeparator(Path.GetFullPath(model));
        string inner = Path.Combine(folder, RunFiles.ModelFolder);
        if (Directory.Exists(inner)) folder = inner;
        run = Path.GetFileName(folder) == RunFiles.ModelFolder ? Path.GetDirectoryName(folder) : null;
        trained = TrainedSamples.Find(folder);
        if (trained is null) return;

        ModelDescription description = ModelFolder.Describe(folder);
        hashes = [.. trained.Hashes];
        placeholders = TrainedSamples.FindPlaceholders(description) ?? [];
        if (description.PreprocessingKind == TablePreprocessor.Kind) table = TablePreprocessor.FromJson(description.Preprocessing!);
        if (description.PreprocessingKind == ImagePreprocessing.Kind) images = ImagePreprocessing.FromJson(description.Preprocessing);
    }

    /// <summary>Makes a predictor check each of its scores, and returns it.</summary>
    public static Predictor Attach(Predictor predictor, string model)
    {
        predictor.StartOverlapCheck = () => new OverlapCheck(model);
        return predictor;
    }

    public void Add(IReadOnlyList<Column> inputs)
    {
        if (table is null) return;
        float[] features = table.Encode(inputs);
        for (int at = 0; at < features.Length && placeholders.Length > 0; at++)
        {
            if (placeholders[at % table.Width]) features[at] = 0;
        }

        Count(MemoryMarshal.AsBytes(features.AsSpan()), table.Width * sizeof(float));
    }

    public void Add(byte[] pixels)
    {
        if (images is not { Shape: var shape }) return;
        using var scope = NewDisposeScope();
        Tensor batch = tensor(pixels, [pixels.Length / shape.Length, shape.Height, shape.Width, shape.Channels]);
        Count(ImageDataset.Standardize(batch, images).contiguous().bytes, shape.Length * sizeof(float));
    }

    public Notice? Conclude(string data, long? rows, ReadingGroup ranks)
    {
        long allCompared = ranks.Total(compared);
        long allMatches = ranks.Total(matches);
        if (allCompared > 0 && trained?.WarnOfScored(allMatches, allCompared) is { } seen) return seen;

        JsonElement job = ReadOfRun(RunFiles.Job);
        bool isTrainingData = IsSame(job.Text("workload"), data);
        bool isNew = allCompared > 0 && trained?.ShowsAsNew(allMatches, allCompared) == true;
        // Of data with named splits, some tasks score only the test split.
        bool isTestSplit = isTrainingData
            ? job.Text("test_data") is null && HasScoredFilesOf(rows)
            : IsSame(job.Text("test_data"), data);
        if (isTrainingData && !isNew && !isTestSplit)
        {
            return new(NoticeCode.AlreadyTrained, $"the model was trained on {data}, so the metrics are too good: score newer data");
        }

        // The run knows nothing of the rows that an initial model has learned.
        bool isRetrained = job.Text("init_from") is not null;
        if (isTestSplit || (isNew && !isRetrained)) return null;
        return new(NoticeCode.ScoreCaveat,
            "no record shows whether the model was trained on any of the scored data; if it was, the metrics are too good");
    }

    private static bool IsSame(string? recorded, string data) => recorded is { Length: > 0 }
        && (LocalPath.SchemeOf(recorded) is null && LocalPath.SchemeOf(data) is null ? LocalPath.IsSame(recorded, data) : recorded == data);

    private bool HasScoredFilesOf(long? rows)
    {
        JsonElement heldOut = ReadOfRun(RunFiles.Summary).Object("validation");
        return heldOut.Text("kind") == "file" && heldOut.Number("rows") == rows;
    }

    private JsonElement ReadOfRun(string name) =>
        run is null ? JsonElement.Parse("{}") : RunReader.ReadObject(run, Path.GetFileName(RunFiles.OfModel(run, name)));

    private void Count(ReadOnlySpan<byte> features, int rowBytes)
    {
        for (int start = 0; start < features.Length; start += rowBytes)
        {
            if (hashes.Contains(TrainedSamples.Hash(features.Slice(start, rowBytes)))) Interlocked.Increment(ref matches);
        }

        Interlocked.Add(ref compared, features.Length / rowBytes);
    }
}
