namespace Skein.Export;

/// <summary>Settings of <see cref="ModelExporter"/>.</summary>
public sealed record ModelExportOptions
{
    /// <summary>
    /// A table, an image folder or a text file like the training data, on which the export is verified and measured. Default null: the
    /// run's held-out data if it can still be read, and otherwise synthetic rows, which give no metrics. Static int8 is calibrated on it
    /// too, by default on the run's training data.
    /// </summary>
    public string? CalibrationData { get; init; }

    /// <summary>
    /// The encoding of <see cref="CalibrationData"/>, or without it of the run's own data, such as <c>windows-1250</c>. Default null: UTF-8
    /// for the former, and the run's encoding for the latter. A byte order mark overrides it.
    /// </summary>
    public string? Encoding { get; init; }

    /// <summary>
    /// The probability from which the file predicts the positive class of two: above 0 and below 1. Default null: the model's threshold.
    /// </summary>
    public float? Threshold { get; init; }

    /// <summary>
    /// The most boxes that a detector returns for an image, 1 or more. Other models refuse it. Default null: twice the objects of the
    /// densest training image, and at least 300.
    /// </summary>
    public int? MaxBoxes { get; init; }

    /// <summary>The file's number format. A language model gets dynamic int8 for int8, unless it was trained quantization-aware.</summary>
    public Quantization Quantization { get; init; }

    /// <summary>
    /// The share of channels and neurons to remove (<see cref="ChannelPruner"/>): at least 0 and below 1. The result is fine-tuned on the
    /// run's training data, or else on <see cref="CalibrationData"/>. The model itself is left as it was.
    /// </summary>
    public double Prune { get; init; }

    /// <inheritdoc cref="PruningOptions.FineTuningSteps"/>
    public int? FineTuningSteps { get; init; }

    /// <summary>
    /// The workload whose test split is the held-out data. Default null: the one that the model names, if Skein knows it.
    /// </summary>
    public Workload? Workload { get; init; }

    /// <summary>Takes a line every few seconds of a long pass over images or scans, on any thread. Default null.</summary>
    public Action<string>? Progress { get; init; }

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

    /// <summary>The file's largest difference from the model. Only quantization and pruning let it exceed the tolerance.</summary>
    public required double MaxDifference { get; init; }

    /// <summary>
    /// The largest difference between the float32 graph and its module, after any pruning; at most <see cref="OnnxExporter.Tolerance"/>.
    /// </summary>
    public double VerifiedDifference { get; init; }

    /// <summary>The file's number format.</summary>
    public Quantization Quantization { get; init; }

    /// <summary>What was pruned; null if no pruning was requested.</summary>
    public PruningResult? Pruning { get; init; }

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

    /// <summary>
    /// The columns of the training data whose values the file holds, each with their form: <c>categories</c> or <c>words</c> as they were
    /// written, <c>statistics</c> such as extremes and quantiles, or the cells of whole training <c>rows</c>.
    /// </summary>
    public IReadOnlyDictionary<string, string> StoredColumns { get; init; } = new Dictionary<string, string>();

    /// <summary>The files that were written: the model, then any tokenizer files.</summary>
    public required IReadOnlyList<string> Files { get; init; }

    /// <summary>What the user should know: steps that are not in the file, missing data, and a slower or worse result.</summary>
    public required IReadOnlyList<string> Notices { get; init; }
}

/// <summary>One measurement of a model and of its export.</summary>
/// <param name="Original">The model in LibTorch.</param>
/// <param name="Export">The file in ONNX Runtime.</param>
public sealed record OriginalAndExport<T>(T Original, T Export);
