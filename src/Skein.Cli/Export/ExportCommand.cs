using System.CommandLine;
using System.Text;
using System.Text.Json;
using Skein.Cli.Checkpoints;
using Skein.Cli.LibTorch;
using Skein.Cli.Predict;
using Skein.Core.Files;
using Skein.Edge;
using Skein.Export;
using Skein.Export.Models;
using Skein.Hosting.Launching;
using Skein.Workloads;
using Skein.Workloads.Pretrained;

namespace Skein.Cli.Export;

/// <summary><c>skein export</c>: writes a trained model as one verified ONNX file, or in another format.</summary>
internal static class ExportCommand
{
    private const int MaxListedInputs = 12;
    private const string Onnx = "onnx";

    public static readonly TimeSpan InterruptGrace = TimeSpan.FromSeconds(10);

    private static readonly Argument<string> Model =
        new("MODEL") { Description = "Run directory, model folder or checkpoint; may be on s3:// or az://" };
    private static readonly Option<string> Output =
        new("--output") { HelpName = "FILE", Description = "The .onnx or .gguf file, or the folder of another --format", Required = true };
    private static readonly Option<string?> Format = NewOption.Text(
        "--format", "NAME", "onnx, huggingface (merged weights), peft (the LoRA adapter) or gguf (for llama.cpp) [default: onnx]");
    private static readonly Option<string?> CalibrationData = NewOption.Text(
        "--calibration-data", "DATA", "Data on which to calibrate, verify and measure the export [default: the run's own data]");
    private static readonly Option<string?> DataEncoding = NewOption.Text(
        "--encoding", "NAME", "Encoding of that data, such as windows-1250 [default: utf-8, or the run's for its own data]");
    private static readonly Option<string?> Quantize = NewOption.Text(
        "--quantize", "FORMAT", "Make the file smaller: int8, int8-dynamic (needs no calibration) or fp16; for gguf, int8 (Q8_0)");
    private static readonly Option<double> Prune = NewOption.Number<double>(
        "--prune", "FRACTION", "Remove this share of the channels and neurons, then fine-tune");
    private static readonly Option<int?> FineTuneSteps = NewOption.Number<int?>(
        "--fine-tune-steps", "N", "Steps of fine-tuning after --prune, or 0 for none [default: 100 to 1500, fewer for larger models]");

    private static readonly Dictionary<string, Quantization> Formats = new()
    {
        ["int8"] = Quantization.Int8,
        ["int8-dynamic"] = Quantization.DynamicInt8,
        ["fp16"] = Quantization.Float16,
    };

    public static Command Create() => NewCommand.Of(
        "export", "Write a trained model as an ONNX or GGUF file, a Hugging Face folder or a peft adapter",
        [
            Model, Output, Format, FolderExport.Dtype, Quantize, Prune, FineTuneSteps, CalibrationData, DataEncoding,
            PredictCommands.Threshold, PredictCommands.MaxBoxes, CheckpointPlace.Endpoint,
        ],
        RunAsync);

    private static async Task<int> RunAsync(ParseResult parsed)
    {
        (string model, string output) = (RemoteArguments.Model(parsed, parsed.GetRequiredValue(Model)), parsed.GetRequiredValue(Output));
        string[] kinds = [Onnx, FolderExport.HuggingFace, FolderExport.Peft, GgufExport.Format];
        string kind = Usage.OneOf("format", parsed.GetValue(Format) ?? Onnx, kinds);
        CheckOptions(parsed, kind);
        if (kind == GgufExport.Format) return await GgufExport.RunAsync(parsed, model, output, parsed.GetValue(Quantize));
        if (kind != Onnx) return await FolderExport.RunAsync(parsed, model, output, kind);

        Quantization format = parsed.GetValue(Quantize) is { } name ? Formats[Usage.OneOf("quantization", name, Formats.Keys)] : default;
        (double prune, int? steps) = (parsed.GetValue(Prune), parsed.GetValue(FineTuneSteps));
        if (prune is not (>= 0 and < 1)) throw new UsageException($"--prune is {prune}, but must be at least 0 and below 1, such as 0.5");
        if (steps is not null && prune == 0) throw new UsageException("--fine-tune-steps needs --prune FRACTION");
        Usage.AtLeast("--fine-tune-steps", steps ?? 0, 0);
        if (parsed.GetValue(DataEncoding) is { } encoding && TextDecoding.FindEncoding(encoding) is null)
        {
            throw new UsageException(TextDecoding.DescribeUnknown(encoding));
        }

        // Wrong paths are reported before LibTorch is downloaded or loaded.
        ModelExporter.CheckPath(output);
        ModelFolder.Describe(model);
        S3Data.Register(parsed.GetValue(CheckpointPlace.Endpoint) ?? S3Data.EndpointOfRun(ModelFolder.Find(model)));
        await LibTorchFetch.EnsureLoadedAsync();
        using var interruption = new Interruption(InterruptGrace);
        ModelExportResult result = await ModelExporter.ExportAsync(model, output, new ModelExportOptions
        {
            CalibrationData = parsed.GetValue(CalibrationData),
            Encoding = parsed.GetValue(DataEncoding),
            Threshold = parsed.GetValue(PredictCommands.Threshold),
            MaxBoxes = parsed.GetValue(PredictCommands.MaxBoxes),
            Quantization = format,
            Prune = prune,
            FineTuningSteps = steps,
            Progress = static line => Messages.Inform(line),
            CancellationToken = interruption.Token,
        });

        foreach (string notice in result.Notices) NoticeLog.Raise(NoticeCode.Export, RunUrl.Show(notice));
        return parsed.Print(ToJson(result), ToText(result));
    }

    private static void CheckOptions(ParseResult parsed, string kind)
    {
        if (kind == Onnx && GgufExporter.IsGguf(parsed.GetRequiredValue(Output)))
        {
            throw new UsageException($"an output that ends in .gguf needs --format {GgufExport.Format}");
        }

        if (kind is not (FolderExport.HuggingFace or GgufExport.Format) && parsed.IsWritten(FolderExport.Dtype))
        {
            throw new UsageException($"--dtype needs --format {FolderExport.HuggingFace} or {GgufExport.Format}");
        }

        if (kind is not (Onnx or GgufExport.Format) && parsed.IsWritten(Quantize))
        {
            throw new UsageException($"--quantize applies to ONNX and GGUF files only, not to --format {kind}");
        }

        Option[] ofOnnx = [Prune, FineTuneSteps, CalibrationData, DataEncoding, PredictCommands.Threshold, PredictCommands.MaxBoxes];
        if (kind != Onnx && Array.Find(ofOnnx, parsed.IsWritten) is { } other)
        {
            throw new UsageException($"{other.Name} applies to ONNX files only, not to --format {kind}");
        }
    }

    private static object ToJson(ModelExportResult result) => new
    {
        Output = Path.GetFullPath(result.Files[0]),
        result.Bytes,
        result.OriginalBytes,
        result.MaxDifference,
        result.VerifiedDifference,
        Quantization = NameOf(result.Quantization),
        Pruning = result.Pruning is { } pruning
            ? new { pruning.OriginalParameters, pruning.Parameters, pruning.FineTuningSteps } : null,
        result.Metrics,
        result.LatencySeconds,
        result.LatencyBatchSize,
        result.Rows,
        result.StoredColumns,
        Inputs = result.Inputs.Select(static value => new { value.Name, Type = TypeOf(value), value.Shape }),
        Outputs = result.Outputs.Select(static value => new { value.Name, Type = TypeOf(value), value.Shape }),
        Files = result.Files.Select(Path.GetFullPath),
        result.Notices,
    };

    private static string ToText(ModelExportResult result)
    {
        var text = new StringBuilder();
        Line($"wrote {result.Files[0]}; its largest difference from the model is {result.MaxDifference:0.0e0}");
        if (result.Pruning is { Layers.Count: > 0 } pruning)
        {
            Line($"pruned {Plural.Count(pruning.Layers.Count, "layer")}, then fine-tuned for {pruning.FineTuningSteps} steps");
        }

        if (NameOf(result.Quantization) is { } format)
        {
            Line($"quantized to {format}; in float32 it differed by {result.VerifiedDifference:0.0e0}");
        }

        Line($"inputs:  {List(result.Inputs)}");
        Line($"outputs: {List(result.Outputs)}");
        Line($"{StoredValues.Format(result.StoredColumns)}\n");
        Row(result.Rows > 0 ? $"{result.Rows:N0} rows" : "", "original", "export");
        Row("bytes", $"{result.OriginalBytes:N0}", $"{result.Bytes:N0}");
        if (result.Pruning is { } counts) Row("parameters", $"{counts.OriginalParameters:N0}", $"{counts.Parameters:N0}");
        Row($"ms per batch of {result.LatencyBatchSize}", $"{1000 * result.LatencySeconds.Original:F3}",
            $"{1000 * result.LatencySeconds.Export:F3}");
        foreach ((string name, double original) in result.Metrics.Original)
        {
            Row(name, $"{original:F4}", result.Metrics.Export.TryGetValue(name, out double exported) ? $"{exported:F4}" : "");
        }

        return text.ToString().TrimEnd();

        void Line(string line) => text.AppendLine(line);

        void Row(string name, string original, string export) => Line($"{name,-20}{original,14}{export,14}");
    }

    private static string? NameOf(Quantization format) => Formats.FirstOrDefault(known => known.Value == format).Key;

    private static string List(IReadOnlyList<OnnxValueInfo> values) =>
        string.Join(", ", values.Take(MaxListedInputs).Select(static value =>
            $"{Printable(value.Name)} {TypeOf(value)}[{string.Join(',', value.Shape.Select(static size => size < 0 ? "?" : $"{size}"))}]"))
        + (values.Count > MaxListedInputs ? $" and {values.Count - MaxListedInputs} more" : "");

    private static string Printable(string name) => name.Any(char.IsControl) ? JsonSerializer.Serialize(name) : name;

    private static string TypeOf(OnnxValueInfo value) => Type.GetTypeCode(value.ElementType) switch
    {
        TypeCode.Single => "float32",
        TypeCode.Double => "float64",
        TypeCode.Byte => "uint8",
        _ => value.ElementType.Name.ToLowerInvariant(),
    };
}
