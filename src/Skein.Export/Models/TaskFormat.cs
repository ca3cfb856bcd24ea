using System.Text;
using Onnx;
using Skein.Collectives.Files;
using Skein.Edge;
using Skein.Edge.Runtime;
using Skein.Export.Graphs;
using Skein.Export.Verification;
using Skein.Workloads;
using static TorchSharp.torch;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>The exported file of a task that builds and verifies its whole graph, because it neither classifies nor regresses.</summary>
internal abstract class TaskFormat
{
    /// <summary>Whether the export takes a <see cref="Threshold"/>.</summary>
    public virtual bool TakesThreshold => false;

    /// <summary>The requested threshold, or null.</summary>
    protected float? Threshold { get; private set; }

    /// <summary>The requested limit of a detector, or null.</summary>
    protected int? MaxBoxes { get; private set; }

    /// <summary>Returns the format of a model; null if an <see cref="InputFormat"/> describes it.</summary>
    public static TaskFormat? Of(ModelDescription description) => description.Task switch
    {
        ModelTasks.Recommend => new RecommenderFormat(description),
        ModelTasks.Anomaly => new AnomalyFormat(description),
        ModelTasks.Detection => new DetectionFormat(description),
        ModelTasks.Segmentation => new SegmentationFormat(description),
        ModelTasks.Forecast => new ForecastFormat(description),
        _ => null,
    };

    /// <summary>Returns the whole graph.</summary>
    /// <param name="model">The trained model.</param>
    /// <param name="metadata">The entries that the file must have, such as <c>model.json</c>.</param>
    public abstract ModelProto Build(TrainedModel model, Dictionary<string, string> metadata);

    /// <summary>Runs the model and its export on the same data.</summary>
    public abstract ExportCheck Verify(TrainedModel model, OnnxModel export, ModelExportOptions options);

    /// <summary>Returns a predictor that owns <paramref name="export"/>.</summary>
    public abstract Predictor CreatePredictor(OnnxModel export);

    /// <summary>Builds and verifies the file, and then writes it.</summary>
    /// <exception cref="ArgumentException">An option does not apply.</exception>
    /// <exception cref="ExportException">The export differs from the model.</exception>
    public ModelExportResult Export(TrainedModel model, string path, ModelExportOptions options)
    {
        string? refused = options.Prune > 0 ? "--prune"
            : options.Quantization != Quantization.None ? "--quantize"
            : options.Threshold is not null && !TakesThreshold ? "--threshold" : null;
        if (refused is not null)
        {
            throw new ArgumentException($"{refused} does not apply to a model of --task {model.Description.Task}: remove the option");
        }

        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        (Threshold, MaxBoxes) = (options.Threshold, options.MaxBoxes);
        byte[] content = OnnxFormat.Serialize(
            Build(model, new() { [OnnxModel.DescriptionKey] = Encoding.UTF8.GetString(model.Description.ToJson()) }));
        content = FileChecksum.Append(content);
        using OnnxModel runtime = Verifier.Open(content);
        ExportCheck check = Verify(model, runtime, options);
        ModelComparison.RequireEqual(check.MaxDifference);
        OriginalAndExport<double> latency = ModelComparison.Time(check.RunOriginal, check.RunExport);
        options.CancellationToken.ThrowIfCancellationRequested();
        DurableFile.Write(path, file => file.Write(content));
        var files = Workloads.Tasks.TaskRegistry.Of(model.Description).Traits.Files.Append(ModelFolder.WeightsFile);
        return new ModelExportResult
        {
            Bytes = content.Length,
            OriginalBytes = files.Select(name => new FileInfo(Path.Combine(model.Folder, name))).Sum(static f => f.Exists ? f.Length : 0),
            MaxDifference = check.MaxDifference,
            VerifiedDifference = check.MaxDifference,
            Metrics = check.Metrics,
            LatencySeconds = latency,
            LatencyBatchSize = check.TimedRows,
            Rows = check.Rows,
            StoredColumns = StoredValues.List(model.Description),
            Inputs = runtime.Inputs,
            Outputs = runtime.Outputs,
            Files = [path],
            Notices = check.Notices,
        };
    }
}

/// <summary>The result of running a model and its export on the same data.</summary>
/// <param name="MaxDifference">Their largest difference, as <see cref="Difference"/> measures it.</param>
/// <param name="Rows">The number of real rows behind the metrics; 0 if all were synthetic.</param>
/// <param name="Metrics">The metrics of both; empty without real rows.</param>
/// <param name="TimedRows">The size of the batch that the two actions run.</param>
/// <param name="RunOriginal">Runs the model once, to be timed.</param>
/// <param name="RunExport">Runs the export once, to be timed.</param>
internal sealed record ExportCheck(
    double MaxDifference, long Rows, OriginalAndExport<IReadOnlyDictionary<string, double>> Metrics, int TimedRows, Action RunOriginal,
    Action RunExport)
{
    /// <summary>What the user should know, such as missing data.</summary>
    public IReadOnlyList<string> Notices { get; init; } = [];
}
