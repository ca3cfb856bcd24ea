using System.Text;
using Skein.Core.Files;
using Skein.Core.Memory;
using Skein.Edge.Runtime;
using Skein.Export.Verification;
using Skein.Workloads.Trained;
using Predictor = Skein.Data.Prediction.Predictor;

namespace Skein.Export.Models;

/// <summary>The exported file of a task that builds and verifies its whole graph, because it neither classifies nor regresses.</summary>
internal abstract class TaskFormat
{
    /// <summary>Whether the export takes a <see cref="Threshold"/>.</summary>
    public virtual bool TakesThreshold => false;

    /// <summary>Whether the format implements <see cref="BuildQuantized"/>.</summary>
    public virtual bool Quantizes => false;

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

    /// <summary>Returns the whole graph in the requested number format, and adds what the user should know to the notices.</summary>
    public virtual ModelProto BuildQuantized(
        TrainedModel model, Dictionary<string, string> metadata, ModelExportOptions options, ICollection<string> notices) =>
        throw new NotSupportedException();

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
            : options.Quantization != Quantization.None && !Quantizes ? "--quantize"
            : options.Threshold is not null && !TakesThreshold ? "--threshold" : null;
        if (refused is not null)
        {
            throw new ArgumentException($"{refused} does not apply to a model of --task {model.Description.Task}: remove the option");
        }

        using var scope = NewDisposeScope();
        using var noGradients = no_grad();
        (Threshold, MaxBoxes) = (options.Threshold, options.MaxBoxes);
        Dictionary<string, string> metadata = new() { [OnnxModel.DescriptionKey] = Encoding.UTF8.GetString(model.Description.ToJson()) };
        byte[] content = FileChecksum.Append(OnnxFormat.Serialize(Build(model, metadata)));
        NativePages.TrimHeap();
        using OnnxModel runtime = Verifier.Open(content);
        // The float32 graph must equal the model before it is approximated.
        ExportCheck exact = Verify(model, runtime, options with { Quantization = Quantization.None });
        ModelComparison.RequireEqual(exact.MaxDifference);
        if (options.Quantization == Quantization.None) return Write(model, content, runtime, exact, path, options);

        List<string> notices = [];
        content = FileChecksum.Append(OnnxFormat.Serialize(BuildQuantized(model, metadata, options, notices)));
        using OnnxModel quantized = Verifier.Open(content);
        ExportCheck check = Verify(model, quantized, options);
        if (!double.IsFinite(check.MaxDifference)) ModelComparison.RequireEqual(check.MaxDifference);
        notices.AddRange(ModelComparison.CompareSpeed(exact.RunExport, check.RunExport));
        ModelExportResult result = Write(model, content, quantized, check, path, options);
        return result with
        {
            VerifiedDifference = exact.MaxDifference,
            Quantization = options.Quantization,
            Notices = [.. result.Notices, .. notices, .. ModelComparison.Regressions(result.Metrics, result.LatencySeconds, check.Rows)],
        };
    }

    private static ModelExportResult Write(
        TrainedModel model, byte[] content, OnnxModel runtime, ExportCheck check, string path, ModelExportOptions options)
    {
        OriginalAndExport<double> latency = ModelComparison.Time(check.RunOriginal, check.RunExport);
        options.CancellationToken.ThrowIfCancellationRequested();
        DurableFile.Write(path, file => file.Write(content));
        var files = TaskRegistry.Of(model.Description).Traits.Files.Append(ModelFolder.WeightsFile);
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
