using Skein.Workloads;

namespace Skein.Export;

/// <summary>Settings of <see cref="ModelExporter"/>.</summary>
public sealed record ModelExportOptions
{
    /// <summary>
    /// A table, an image folder or a text file like the training data, on which the export is verified and measured. Default null: the
    /// run's held-out data if it can still be read, and otherwise synthetic rows, which give no metrics.
    /// </summary>
    public string? CalibrationData { get; init; }

    /// <summary>
    /// The workload whose test split is the held-out data. Default null: the one that the model names, if Skein knows it.
    /// </summary>
    public Workload? Workload { get; init; }

    /// <summary>Stops the export between its steps. No file is written.</summary>
    public CancellationToken CancellationToken { get; init; }
}

/// <summary>Describes a verified export of a trained model, beside the original.</summary>
public sealed record ModelExportResult
{
    /// <summary>The size of the ONNX file.</summary>
    public required long Bytes { get; init; }

    /// <summary>The size of the original's weights file.</summary>
    public required long OriginalBytes { get; init; }

    /// <summary>The largest difference found in verification; see <see cref="OnnxExporter.Tolerance"/>.</summary>
    public required double MaxDifference { get; init; }

    /// <summary>Metrics by name, such as <c>accuracy</c>, on the same <see cref="Rows"/>. Empty without labeled data.</summary>
    public required OriginalAndExport<IReadOnlyDictionary<string, double>> Metrics { get; init; }

    /// <summary>The median time of one batch of <see cref="LatencyBatchSize"/> rows, in LibTorch and in ONNX Runtime.</summary>
    public required OriginalAndExport<double> LatencySeconds { get; init; }

    /// <summary>The number of rows in a timed batch.</summary>
    public required int LatencyBatchSize { get; init; }

    /// <summary>The number of real rows that were compared; 0 if there were only synthetic ones.</summary>
    public required long Rows { get; init; }

    /// <summary>The file's inputs, with -1 for each dynamic axis.</summary>
    public required IReadOnlyList<Edge.OnnxValueInfo> Inputs { get; init; }

    /// <summary>The file's outputs.</summary>
    public required IReadOnlyList<Edge.OnnxValueInfo> Outputs { get; init; }

    /// <summary>The files that were written: the model, then any tokenizer files.</summary>
    public required IReadOnlyList<string> Files { get; init; }

    /// <summary>What the user should know: steps that are not in the file, missing data, and a slower or worse result.</summary>
    public required IReadOnlyList<string> Notices { get; init; }
}

/// <summary>One measurement of a model and of its export.</summary>
/// <param name="Original">The model in LibTorch.</param>
/// <param name="Export">The file in ONNX Runtime.</param>
public sealed record OriginalAndExport<T>(T Original, T Export);
