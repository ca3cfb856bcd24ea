using Skein.Core.Files;
using Skein.Core.Notices;
using Skein.Data.Storage.Lake;
using Skein.Edge.Runtime;
using Skein.Export.Models;
using Skein.Export.Pruning;
using Skein.Export.Verification;
using Skein.Workloads.Blending;
using Skein.Workloads.Trees;

namespace Skein.Export;

/// <summary>
/// Exports a trained model as one ONNX file that includes its preprocessing and labels. docs/reference/onnx-export.md describes the file's
/// inputs and outputs. For a bare module, use <see cref="OnnxExporter"/>.
/// </summary>
/// <remarks>
/// The file is verified on up to 100,000 real rows, or fewer for a large model, and on synthetic rows with missing, extreme and unseen
/// values. Exporting trees takes about 2.3 kB of memory per leaf, and more with category columns.
/// </remarks>
public static class ModelExporter
{
    private static readonly LibraryBoundary Boundary =
        new(static () => [.. OptionProperty.ListOf<ModelExportOptions>(), .. Data.Prediction.PredictionBoundary.ListOfTraining()]);

    /// <summary>Exports the model of a run.</summary>
    /// <param name="model">A run directory, or its <c>model</c> folder.</param>
    /// <param name="path">The <c>.onnx</c> file to write. It is replaced atomically, and only by a verified export.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="FileNotFoundException">There is no model, or no calibration data.</exception>
    /// <exception cref="InvalidDataException">The model is damaged, or the calibration data is empty or does not fit it.</exception>
    /// <exception cref="ArgumentException">The path does not name an <c>.onnx</c> file, or an option is out of range.</exception>
    /// <exception cref="ExportException">The model cannot be exported, or the export differs from it.</exception>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static async Task<ModelExportResult> ExportAsync(string model, string path, ModelExportOptions? options = null)
    {
        CheckPath(path);
        using TrainedModel loaded = options?.Workload is { } workload ? TrainedModel.Load(model, workload) : TrainedModel.Load(model);
        return await ExportAsync(loaded, path, options).ConfigureAwait(false);
    }

    /// <summary>Exports a loaded model, such as one whose module is your own.</summary>
    /// <inheritdoc cref="ExportAsync(string, string, ModelExportOptions)"/>
    public static Task<ModelExportResult> ExportAsync(TrainedModel model, string path, ModelExportOptions? options = null) =>
        Boundary.RunAsync(async reword =>
        {
            ModelExportResult result = await CheckAndExportAsync(model, path, options).ConfigureAwait(false);
            foreach (string file in result.Files) AbandonedFiles.DeleteBeside(file);
            return result with { Notices = [.. result.Notices.Select(reword)] };
        });

    private static async Task<ModelExportResult> CheckAndExportAsync(TrainedModel model, string path, ModelExportOptions? options)
    {
        ArgumentNullException.ThrowIfNull(model);
        CheckPath(path);
        options ??= new();
        ChannelPruner.Check(options.Prune, options.FineTuningSteps);
        if (options.MaxBoxes is not null && model.Description.Task != ModelTasks.Detection)
        {
            throw new ArgumentException("--max-boxes needs a model of --task detection: remove the option");
        }

        LakeTables.BeginJob();
        if (TaskFormat.Of(model.Description) is { } own) return own.Export(model, path, options);
        if (model.Module is not (TreeModel or BlendModel)) CaptureProbes.Require();
        if (options.Threshold is { } threshold) model = model.DecidingAt(threshold);
        if (options is not { Prune: 0, Quantization: Quantization.None } && model.Module is TreeModel or BlendModel)
        {
            string reason =
                model.Module is TreeModel ? "trees have no weights to prune or quantize" : "a blend cannot be pruned or quantized";
            throw new ArgumentException($"{reason}: export without --prune and --quantize");
        }

        // The name of the model's own workload stands for the default data.
        if (options.CalibrationData is { } name && name == model.Description.Architecture.Workload && Workload.Find(name) is not null)
        {
            options = options with { CalibrationData = null };
        }

        InputFormat format = model is { Module: MultiTensorModel packed, Description.PreprocessingKind: null }
            ? new PackedFormat(model.Description, packed)
            : InputFormat.Of(model.Description, model.Folder);
        ExportData data = await ExportData.LoadAsync(model, format, options).ConfigureAwait(false);
        return Export(model, format, data, path, options);
    }

    /// <summary>Checks an output path without loading anything.</summary>
    /// <exception cref="ArgumentException">The path does not name an <c>.onnx</c> file.</exception>
    public static void CheckPath(string path)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        if (!OnnxPredictor.IsOnnx(LocalPath.Checked(path)) || Directory.Exists(path))
        {
            throw new ArgumentException($"the output {path} must be a file whose name ends in .onnx");
        }
    }

    private static ModelExportResult Export(
        TrainedModel model, InputFormat format, ExportData data, string path, ModelExportOptions options)
    {
        using var scope = NewDisposeScope();
        CancellationToken token = options.CancellationToken;
        bool isExact = options is { Prune: 0, Quantization: Quantization.None };
        var shrinking = new ModelShrinking(model, format, data, options);
        Network network;
        ModelGraph graph;
        double verified = 0;
        ModuleSurgery? unpruned = options.Prune > 0 ? new(model.Module) : null;
        try
        {
            shrinking.Prune();
            network = Capture(model.Module, format, data);
            token.ThrowIfCancellationRequested();
            graph = new ModelGraph(model.Description, format, network.OutputShape);
            if (!isExact) verified = VerifyFloat(model, graph, network.Model, data, token);
        }
        finally
        {
            unpruned?.Undo();
        }

        byte[] content = OnnxFormat.Serialize(graph.Around(shrinking.Quantize(network.Model)));
        content = FileChecksum.Append(content);
        using OnnxModel runtime = Verifier.Open(content);
        var comparison = new ModelComparison(model.Module, runtime, graph, token);
        // The extreme values of synthetic rows say little about an approximation.
        comparison.Run(isExact || data.Real.Count == 0 ? data.Real.Append(data.Synthetic) : data.Real);
        if (isExact || !double.IsFinite(comparison.MaxDifference)) ModelComparison.RequireEqual(comparison.MaxDifference);
        if (isExact) verified = comparison.MaxDifference;
        OriginalAndExport<double> latency = comparison.Time(data.Timed);
        long rows = data.Real.Sum(static batch => (long)batch.Rows);
        string[] slower = options.Quantization == Quantization.None ? [] : CompareSpeed(graph.Around(network.Model), runtime, data.Timed);
        token.ThrowIfCancellationRequested();

        // The model comes last, so that it never appears without its tokenizer.
        Sidecar[] sidecars = [.. format.Sidecars(model.Folder)];
        foreach (Sidecar sidecar in sidecars) DurableFile.Write(sidecar.PathBeside(path), file => file.Write(sidecar.Content));
        DurableFile.Write(path, file => file.Write(content));
        string weights = model.Module is TreeModel ? TreeModel.FileName : ModelFolder.WeightsFile;
        return new ModelExportResult
        {
            Bytes = content.Length,
            OriginalBytes = new FileInfo(Path.Combine(model.Folder, weights)).Length,
            MaxDifference = Math.Max(network.MaxDifference, comparison.MaxDifference),
            VerifiedDifference = Math.Max(network.MaxDifference, verified),
            Quantization = shrinking.Quantization,
            Pruning = shrinking.Pruning,
            Metrics = comparison.Metrics,
            LatencySeconds = latency,
            LatencyBatchSize = data.Timed.Rows,
            Rows = rows,
            StoredColumns = StoredValues.List(model.Description),
            Inputs = runtime.Inputs,
            Outputs = runtime.Outputs,
            Files = [path, .. sidecars.Select(sidecar => sidecar.PathBeside(path))],
            Notices =
            [
                .. format.Notices, .. sidecars.Select(sidecar => $"{sidecar.Reason}; see {sidecar.PathBeside(path)}"), .. data.Notices,
                .. shrinking.Notices, .. slower, .. ModelComparison.Regressions(comparison.Metrics, latency, rows),
            ],
        };
    }

    private static Network Capture(nn.Module<Tensor, Tensor> module, InputFormat format, ExportData data)
    {
        if (module is TreeModel trees) return new(TreeGraph.Of(trees), [-1, trees.Target.Width], 0);
        if (module is BlendModel blend)
        {
            return new(BlendGraph.Of(blend, member => Capture(member, format, data).Model), [-1, blend.Preprocessor.Target.Width], 0);
        }

        CapturedModel traced = ModelCapture.Run(module, [format.Example(data.Synthetic)], new() { DynamicAxes = format.DynamicAxes });
        return new(traced.Model, traced.Outputs[0].Shape, traced.MaxDifference);
    }

    // The float32 graph with its preprocessing must equal the module before it is approximated.
    private static double VerifyFloat(TrainedModel model, ModelGraph graph, ModelProto network, ExportData data, CancellationToken token)
    {
        using OnnxModel runtime = Verifier.Open(OnnxFormat.Serialize(graph.Around(network)));
        var comparison = new ModelComparison(model.Module, runtime, graph, token);
        comparison.Run(data.Real.Take(1).Append(data.Synthetic));
        ModelComparison.RequireEqual(comparison.MaxDifference);
        return comparison.MaxDifference;
    }

    private static string[] CompareSpeed(ModelProto unquantized, OnnxModel quantized, Batch batch)
    {
        using OnnxModel runtime = Verifier.Open(OnnxFormat.Serialize(unquantized));
        return ModelComparison.CompareSpeed(() => runtime.Run(batch.Inputs), () => quantized.Run(batch.Inputs));
    }

    /// <summary>A module as a graph, with the largest difference that its capture has measured.</summary>
    private sealed record Network(ModelProto Model, IReadOnlyList<long> OutputShape, double MaxDifference);
}
