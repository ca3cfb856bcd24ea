using Skein.Core.Files;
using Skein.Export.Quantizing;
using Skein.Export.Verification;

namespace Skein.Export;

/// <summary>Exports a TorchSharp module to ONNX (opset 20), and verifies the result in ONNX Runtime before writing it.</summary>
/// <remarks>
/// The module runs in evaluation mode up to several hundred times, on the example and on inputs of other sizes and values derived from it.
/// Its mode, parameters, buffers and gradients are left as they were. No other thread may use it meanwhile.
/// Needs x64 Linux or Windows.
/// </remarks>
public static class OnnxExporter
{
    /// <summary>
    /// The largest accepted difference between an output of the model and of its export. It is absolute for outputs up to 1, and relative
    /// for larger ones, which float32 cannot represent to that absolute precision.
    /// </summary>
    public const double Tolerance = 1e-4;

    private const int MeasuredBatches = 8;

    /// <inheritdoc cref="Export(nn.Module, string, IReadOnlyList{Tensor}, OnnxExportOptions)"/>
    public static OnnxExportResult Export(nn.Module module, string path, params Tensor[] examples) =>
        Export(module, path, examples, new OnnxExportOptions());

    /// <summary>Exports a module.</summary>
    /// <param name="module">A module on the CPU whose <c>forward</c> returns a tensor, or a tuple, list or dictionary of tensors.</param>
    /// <param name="path">The file to write. It is replaced atomically, and only by a verified export.</param>
    /// <param name="examples">A typical value for each tensor input.</param>
    /// <param name="options">The settings.</param>
    /// <exception cref="ExportException">The module cannot be exported, or the export differs from it.</exception>
    /// <exception cref="ArgumentException">The examples or the options do not fit the module.</exception>
    /// <exception cref="InvalidDataException">The calibration data is empty or constant, or has NaN or infinite values.</exception>
    /// <exception cref="PlatformNotSupportedException">The loaded LibTorch has no tracer that Skein can drive.</exception>
    /// <exception cref="IOException">The file cannot be written.</exception>
    public static OnnxExportResult Export(nn.Module module, string path, IReadOnlyList<Tensor> examples, OnnxExportOptions options)
    {
        ArgumentException.ThrowIfNullOrEmpty(path);
        CapturedModel captured = ModelCapture.Run(module, examples, options);
        List<string> notices = [.. captured.Notices];
        // Quantization is measured on typical values, which an example of zeros does not have.
        List<OnnxTensor[]> calibrated = [];
        var calibration = new Calibration(CalibrationBatches(examples, options, calibrated), options.ActivationRanges);
        byte[] content = OnnxFormat.Serialize(Quantizer.Apply(captured.Model, options.Quantization, calibration, notices));
        double? loss = options.Quantization == Quantization.None ? null : Compare(
            OnnxFormat.Serialize(captured.Model), content,
            [[.. examples.Select(OnnxFormat.ToRuntime)], .. calibrated.DefaultIfEmpty(captured.Sample)]);
        DurableFile.Write(path, file => file.Write(content));
        AbandonedFiles.DeleteBeside(path);
        return new OnnxExportResult(content.Length, captured.MaxDifference, captured.Inputs, captured.Outputs, notices)
        {
            QuantizedDifference = loss,
            SizeRanges = captured.SizeRanges,
        };
    }

    private static IEnumerable<OnnxTensor[]> CalibrationBatches(
        IReadOnlyList<Tensor> examples, OnnxExportOptions options, List<OnnxTensor[]> kept)
    {
        using (NewDisposeScope())
        {
            if (options.CalibrationData is null && examples.All(static one => one.numel() == 0 || InputSampler.IsConstant(one)))
            {
                throw new InvalidDataException(
                    "static int8 cannot be calibrated on an example whose values are all equal: set "
                    + $"{nameof(options.CalibrationData)} to typical inputs, or use dynamic int8");
            }
        }

        foreach (Tensor[] tensors in options.CalibrationData ?? [[.. examples]])
        {
            OnnxTensor[] batch = Array.ConvertAll(tensors, OnnxFormat.ToRuntime);
            bool isTypical = options.CalibrationData is not null && batch.All(static input => input.Values.Length > 0);
            if (isTypical && kept.Count < MeasuredBatches) kept.Add(batch);
            yield return batch;
        }
    }

    private static double Compare(byte[] unquantized, byte[] quantized, IEnumerable<OnnxTensor[]> batches)
    {
        using OnnxModel before = Verifier.Open(unquantized), after = Verifier.Open(quantized);
        double difference = batches.Max(batch =>
        {
            var inputs = before.Inputs.Zip(batch).ToDictionary(static pair => pair.First.Name, static pair => pair.Second);
            IReadOnlyDictionary<string, OnnxTensor> results = after.Run(inputs);
            return before.Run(inputs).Max(output => Difference.Between(output.Value, results[output.Key]));
        });
        return double.IsFinite(difference)
            ? difference
            : throw new ExportException(ExportFailure.Mismatch, "quantization changes the shape of an output, or makes it NaN or infinite");
    }
}

/// <summary>Describes a verified export.</summary>
/// <param name="Bytes">The size of the file.</param>
/// <param name="MaxDifference">The largest difference found in verification; at most <see cref="OnnxExporter.Tolerance"/>.</param>
/// <param name="Inputs">The file's inputs, with -1 for each dynamic axis.</param>
/// <param name="Outputs">The file's outputs.</param>
/// <param name="Notices">Limits of the file that its user should know, such as an axis that had to stay fixed.</param>
public sealed record OnnxExportResult(
    long Bytes, double MaxDifference, IReadOnlyList<OnnxValueInfo> Inputs, IReadOnlyList<OnnxValueInfo> Outputs,
    IReadOnlyList<string> Notices)
{
    /// <summary>
    /// The largest difference that quantization causes, measured like the tolerance; null without it. The inputs are the examples and the
    /// first eight calibration batches, or without those, random inputs derived from the examples.
    /// </summary>
    public double? QuantizedDifference { get; init; }

    /// <summary>The verified sizes of each dynamic axis. The file fails on any other size.</summary>
    public IReadOnlyList<SizeRange> SizeRanges { get; init; } = [];
}
