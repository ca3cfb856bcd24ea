using System.Text.Json;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Data.Preprocessing.Decisions;
using Skein.Data.Storage;
using Skein.Data.Storage.Lake;
using Skein.Workloads.Tasks;

namespace Skein.Export.Models;

/// <summary>The rows on which an export is verified and measured.</summary>
/// <remarks>
/// A run that used <c>--local-data</c> needs <c>--calibration-data</c>. After <c>--refit</c> or <c>--folds</c> without test data, the model
/// has trained on these rows, so the metrics only compare the export with the model.
/// </remarks>
/// <param name="Real">The calibration data or the run's held-out rows; empty if neither is available.</param>
/// <param name="Synthetic">Made-up rows with missing, extreme and unseen values, or a custom workload's own.</param>
/// <param name="Notices">Says so if there are no labeled rows, or if the model has fitted them.</param>
internal sealed record ExportData(IReadOnlyList<Batch> Real, Batch Synthetic, IReadOnlyList<string> Notices)
{
    private const int SyntheticRows = 32, FewestRows = 4, MaxRows = 100_000, CalibrationRows = 512;

    // Bounds on the memory (input values) and the time (rows times parameters) that real rows may take.
    private const long MaxValues = 1 << 26, MaxWork = 20_000_000_000;

    private const string FittedNotice =
        "the model was trained on these rows too, so the metrics only compare the two versions: the run's summary has its held-out score";

    /// <summary>The batch whose latency is measured.</summary>
    public Batch Timed => Synthetic;

    /// <summary>Rows that the run trained on, for calibration and fine-tuning; empty if they are not needed or not available.</summary>
    public IReadOnlyList<Batch> Training { get; init; } = [];

    /// <exception cref="InvalidDataException">The calibration data is empty, or does not fit the model.</exception>
    public static async Task<ExportData> LoadAsync(TrainedModel model, InputFormat format, ModelExportOptions options)
    {
        long passes = format is TokenFormat or TextFormat ? format.Width : 1;
        long parameters = model.Module.parameters().Sum(static one => one.numel());
        // A lookup in a large table of embeddings costs nothing.
        long work = format is ImageFormat or TokenFormat or TextFormat ? Math.Max(1, parameters * passes) : 1;
        int limit = (int)Math.Clamp(Math.Min(MaxValues / format.Width, MaxWork / work), FewestRows, MaxRows);
        ExportData data = await LoadMeasuredAsync(model, format, options, limit).ConfigureAwait(false);
        bool fineTunes = options is { Prune: > 0, FineTuningSteps: not 0 };
        if (!fineTunes && options is not { Quantization: Quantization.Int8, CalibrationData: null }) return data;

        // Fine-tuning holds several copies of its rows.
        limit = (int)Math.Clamp(fineTunes || work == 1 ? MaxValues / 4 / format.Width : CalibrationRows, FewestRows, limit);
        try
        {
            RunSplit training = SplitOf(model, options, isTraining: true);
            return data with { Training = await format.ReadSplitAsync(training, limit, options.CancellationToken).ConfigureAwait(false) };
        }
        catch (Exception error) when (IsUnreadable(error))
        {
            return data with { Notices = [.. data.Notices, $"the run's training data is not available ({error.Message})"] };
        }
    }

    /// <summary>
    /// Returns the options of a model's run, and pins a Delta Lake table at the run's version. A split of any other rows than the run's
    /// would hold out some that the model was trained on.
    /// </summary>
    /// <exception cref="InvalidDataException">The run's split cannot be repeated.</exception>
    public static TaskOptions RunOf(TrainedModel model, ModelExportOptions options, bool isTraining = false)
    {
        // A refitted run is measured on the rows that its score came from.
        TaskOptions run = ReadRun(model, options) with { Refit = false };
        if (run.Data is "" || run.TestData is not null) return run;
        if (run.LocalData && !isTraining) throw new InvalidDataException("--local-data drew it from the files of all hosts");
        LakeTables.Pin(run.Data, ReadingGroup.Alone, () => ReadSummary(model)?.DataVersion);
        return run;
    }

    /// <summary>Returns the options of a model's run, with the export's encoding unless that is meant for the calibration data.</summary>
    public static TaskOptions ReadRun(TrainedModel model, ModelExportOptions options)
    {
        TaskOptions run = ReadRun(model.Folder);
        return options is { CalibrationData: null, Encoding: { } encoding } ? run with { Encoding = encoding } : run;
    }

    /// <summary>Returns the options of a model's run, with the decisions that it has stored about its data.</summary>
    /// <exception cref="InvalidDataException">Their file is damaged.</exception>
    public static TaskOptions ReadRun(string modelFolder)
    {
        var run = TaskOptions.OfRun(modelFolder);
        string file = Path.GetFullPath(Path.Combine(modelFolder, "..", RunDecisions.FileName));
        // A federation stores none, so the file would be that of an earlier run in its directory.
        if (run.Data is "" || IsFederated(run) || !File.Exists(file)) return run;
        var decisions = new RunDecisions();
        decisions.Load(BoundedFile.ReadAllBytes(file, RunDecisions.LargestFile), file);
        return run with { Decisions = decisions };
    }

    public static bool IsFederated(TaskOptions run) => run.Strategy?.Split(':')[0] == "federated";

    private static RunSummary? ReadSummary(TrainedModel model)
    {
        using FileStream summary = File.OpenRead(RunFiles.OfModel(Path.Combine(model.Folder, ".."), RunFiles.Summary));
        return JsonSerializer.Deserialize<RunSummary>(summary, ModelDescription.Json);
    }

    private static bool HasFittedHeldOutRows(TrainedModel model)
    {
        try
        {
            return ReadSummary(model) is { Refitted: true, Validation.Kind: not "file" };
        }
        catch (Exception error) when (IsUnreadable(error))
        {
            return false;
        }
    }

    private static RunSplit SplitOf(TrainedModel model, ModelExportOptions options, bool isTraining) => new(
        RunOf(model, options, isTraining) with { ImageProgress = options.Progress },
        (options.Workload ?? Workload.Find(model.Description.Architecture.Workload))?.AsIn(model.Description), isTraining);

    public static bool IsUnreadable(Exception error) =>
        error is IOException or InvalidDataException or UnauthorizedAccessException or JsonException or ArgumentException
            or FormatException;

    /// <summary>Tells the user that the run's held-out data is missing, or could not be read because of an error.</summary>
    public static string NoticeOfMissingData(Exception? error) =>
        $"the run's held-out data is not available{(error is null ? "" : $" ({error.Message})")}, so the export was verified on synthetic "
        + "rows and there are no metrics: pass --calibration-data";

    private static async Task<ExportData> LoadMeasuredAsync(TrainedModel model, InputFormat format, ModelExportOptions options, int limit)
    {
        Batch synthetic = format.Synthesize((int)Math.Clamp(MaxValues / 64 / format.Width, 2, SyntheticRows));
        if (options.CalibrationData is { } data)
        {
            List<Batch> given = await format.ReadAsync(data, options.Encoding, limit, options.CancellationToken).ConfigureAwait(false);
            return given.Count == 0
                ? throw new InvalidDataException($"the calibration data {data} has no usable rows: pass data like the training data")
                : new(given, synthetic, given[0].Truth is null ? [$"{data} has no labels, so there are no metrics"] : []);
        }

        try
        {
            RunSplit split = SplitOf(model, options, isTraining: false);
            List<Batch> heldOut = await format.ReadSplitAsync(split, limit, options.CancellationToken).ConfigureAwait(false);
            // Only its author knows what a custom workload's features mean: a column may hold ids, which random numbers are not.
            bool isCustom = format is TensorFormat and not (ImageFormat or TokenFormat)
                && Workload.All.All(known => known.Name != model.Description.Architecture.Workload);
            string[] notices = HasFittedHeldOutRows(model) ? [FittedNotice] : [];
            if (heldOut.Count > 0) return new(heldOut, isCustom ? heldOut[0] with { Truth = null } : synthetic, notices);
        }
        catch (Exception error) when (IsUnreadable(error))
        {
            return new([], synthetic, [NoticeOfMissingData(error)]);
        }

        return new([], synthetic, [NoticeOfMissingData(null)]);
    }

    private sealed record RunSummary(long? DataVersion = null, bool Refitted = false, RunValidation? Validation = null);

    private sealed record RunValidation(string? Kind = null);
}
