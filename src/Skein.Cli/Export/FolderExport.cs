using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Core.Units;
using Skein.Export.Models;
using Skein.Workloads;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained;
using static TorchSharp.torch;

namespace Skein.Cli.Export;

/// <summary><c>skein export --format huggingface|peft</c>: writes a fine-tuned model or its adapter as a folder.</summary>
internal static class FolderExport
{
    public const string HuggingFace = "huggingface", Peft = "peft";

    public static readonly Option<string?> Dtype = NewOption.Text(
        "--dtype", "TYPE", "Weights of huggingface or gguf: fp32, or the smaller bf16 or fp16, which change the logits [default: fp32]");

    private static readonly Dictionary<string, ScalarType> Dtypes = new()
    {
        ["fp32"] = ScalarType.Float32,
        ["bf16"] = ScalarType.BFloat16,
        ["fp16"] = ScalarType.Float16,
    };

    public static PretrainedModel FindModel(string path, string format) =>
        PretrainedModel.Find(path) ?? PretrainedModel.Find(ModelFolder.Find(path)) ?? throw new UsageException(
            $"{path} holds a model of '{ModelFolder.Describe(path).Architecture.Workload}', but --format {format} needs one that was "
            + "fine-tuned from a Hugging Face folder or pretrained with --model-size: export it as ONNX instead");

    /// <summary>Returns the columns whose values a model holds; none if Skein has not trained it.</summary>
    public static IReadOnlyDictionary<string, string> ListStoredColumns(PretrainedModel model) =>
        File.Exists(Path.Combine(model.Folder, ModelFolder.DescriptionFile))
            ? StoredValues.List(ModelDescription.Read(model.Folder))
            : new Dictionary<string, string>();

    public static async Task<int> RunAsync(ParseResult parsed, string path, string output, string format)
    {
        string dtype = Usage.OneOf("dtype", parsed.GetValue(Dtype) ?? "fp32", Dtypes.Keys);
        PretrainedModel model = FindModel(path, format);
        try
        {
            model.CheckOutput(output);
        }
        catch (IOException error)
        {
            throw new UsageException(error.Message);
        }

        if (format == Peft)
        {
            PretrainedExporter.ExportAdapter(model, output);
        }
        else
        {
            await LibTorchFetch.EnsureLoadedAsync();
            PretrainedExporter.ExportModel(model, output, Dtypes[dtype]);
        }

        if (dtype != "fp32") NoticeLog.Raise(NoticeCode.Export, $"rounding to {dtype} changes the logits, and can erase a small update");
        var folder = new DirectoryInfo(output);
        FileInfo[] files = [.. folder.GetFiles().Where(static file => file.Name[0] != '.').OrderBy(static file => file.Name)];
        IEnumerable<string> paths = files.Select(static file => file.FullName);
        long bytes = files.Sum(static file => file.Length);
        IReadOnlyDictionary<string, string> stored = ListStoredColumns(model);
        return parsed.Print(
            new { Output = folder.FullName, Format = format, Dtype = dtype, Bytes = bytes, Files = paths, StoredColumns = stored },
            $"wrote {output} ({Quantity.FormatBytes(bytes)}): {string.Join(", ", files.Select(static file => file.Name))}\n"
            + StoredValues.Format(stored));
    }
}
