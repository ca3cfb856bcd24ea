using Skein.Training;

namespace Skein.Export;

/// <summary>Settings of <see cref="OnnxExporter"/>.</summary>
public sealed record OnnxExportOptions
{
    /// <summary>
    /// The computation to export, from input tensors to output tensors. Default: the module's <c>forward</c>, with default values for the
    /// parameters after the examples.
    /// </summary>
    public Func<Tensor[], Tensor[]>? Forward { get; init; }

    /// <summary>One name for each input. Default: <c>input</c>, or <c>input0</c>, <c>input1</c> and so on.</summary>
    public IReadOnlyList<string>? InputNames { get; init; }

    /// <summary>One name for each output. Default: <c>output</c>, or <c>output0</c>, <c>output1</c> and so on.</summary>
    public IReadOnlyList<string>? OutputNames { get; init; }

    /// <summary>
    /// The axes whose size may vary; all others keep the example's size. The export is refused if one of them cannot be dynamic. Default
    /// null: every axis for which the module accepts other sizes and the graph can follow them.
    /// </summary>
    public IReadOnlyList<DynamicAxis>? DynamicAxes { get; init; }

    /// <summary>The file's number format. The float32 graph is verified first, and then converted.</summary>
    public Quantization Quantization { get; init; }

    /// <summary>
    /// Batches of typical inputs for static int8, each with one tensor for each input; a few hundred rows are enough. Default null: the
    /// examples.
    /// </summary>
    public IEnumerable<Tensor[]>? CalibrationData { get; init; }

    /// <summary>For static int8, the <see cref="QuantizationAwareTraining.Ranges"/>. Other ranges are calibrated.</summary>
    public IReadOnlyDictionary<string, ActivationRange>? ActivationRanges { get; init; }

    /// <summary>Entries for the file's metadata properties.</summary>
    public IReadOnlyDictionary<string, string>? Metadata { get; init; }

    /// <summary>
    /// Whether the forward pass may compute single values that no output uses, such as an auxiliary loss. Default false, because this is
    /// also what a branch on <c>item()</c> looks like in a trace.
    /// </summary>
    public bool AllowUnusedValues { get; init; }
}

/// <summary>An axis of an input whose size may vary. Axes with the same name always have the same size.</summary>
/// <param name="Input">The position of the input, from 0.</param>
/// <param name="Axis">The axis, from 0.</param>
/// <param name="Name">The name of the size in the file, such as <c>batch</c>.</param>
/// <param name="Maximum">
/// The largest size that the export must support, such as a context length; the file refuses larger ones. Default null: as far as
/// verification reaches, which <see cref="OnnxExportResult.SizeRanges"/> reports.
/// </param>
public sealed record DynamicAxis(int Input, int Axis, string Name, long? Maximum = null);
