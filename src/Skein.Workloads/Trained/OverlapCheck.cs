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
/// <remarks>
/// A large run records only a sample of its rows, so its trained rows cannot be left out. Repeated inputs can inflate the estimate from
/// that sample, so the data is refused only if its path is that of the training data too. Where inputs often repeat, a match does not
/// prove that a row is old, so any other data only gets the warning.
/// </remarks>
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

    public bool LeavesOutTrained { get; private set; }

    /// <summary>Makes a predictor check each of its scores, and returns it.</summary>
    public static Predictor Attach(Predictor predictor, string model)
    {
        predictor.StartOverlapCheck = () => new OverlapCheck(model);
        return predictor;
    }

    public bool[] Add(IReadOnlyList<Column> inputs)
    {
        if (table is null) return [];
        float[] features = table.Encode(inputs);
        for (int at = 0; at < features.Length && placeholders.Length > 0; at++)
        {
            if (placeholders[at % table.Width]) features[at] = 0;
        }

        return Match(MemoryMarshal.AsBytes(features.AsSpan()), table.Width * sizeof(float));
    }

    public bool[] Add(byte[] pixels)
    {
        if (images is not { Shape: var shape }) return [];
        using var scope = NewDisposeScope();
        Tensor batch = tensor(pixels, [pixels.Length / shape.Length, shape.Height, shape.Width, shape.Channels]);
        return Match(ImageDataset.Standardize(batch, images).contiguous().bytes, shape.Length * sizeof(float));
    }

    public Notice? StartLeavingOut(string data, ReadingGroup ranks)
    {
        const string Remedy = "so its score would be too good: evaluate on newer data, or read the held-out score in the run's summary";
        long allCompared = ranks.Total(compared);
        long allMatches = ranks.Total(matches);
        if (allCompared == 0 || trained?.WarnOfScored(allMatches, allCompared) is null) return null;

        // Training has scored every row of its test data, and both commands give one file one score.
        JsonElement job = ReadOfRun(RunFiles.Job);
        if (IsSame(job.Text("test_data"), data)) return null;
        bool isSample = trained.Hashes.Length < trained.Samples;
        bool isTrainingData = IsSame(job.Text("workload"), data);
        if (!isTrainingData && (isSample || trained.HasRepeatedInputs())) return null;
        if (isSample) throw new InvalidDataException($"the model was trained on {data}, {Remedy}");
        if (allMatches == allCompared) throw new InvalidDataException($"the model was trained on every row of {data}, {Remedy}");
        LeavesOutTrained = true;
        return new(NoticeCode.HeldOutRows,
            $"left out {Plural.Count(allMatches, "row")} of {data} that the model was trained on, and scored the others");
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

    private bool[] Match(ReadOnlySpan<byte> features, int rowBytes)
    {
        var areTrained = new bool[features.Length / rowBytes];
        for (int row = 0; row < areTrained.Length; row++)
        {
            areTrained[row] = hashes.Contains(TrainedSamples.Hash(features.Slice(row * rowBytes, rowBytes)));
        }

        Interlocked.Add(ref matches, areTrained.AsSpan().Count(true));
        Interlocked.Add(ref compared, areTrained.Length);
        return areTrained;
    }
}
