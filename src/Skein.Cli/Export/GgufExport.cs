using System.CommandLine;
using Skein.Cli.LibTorch;
using Skein.Core.Units;
using Skein.Export.Models;
using Skein.Hosting.Launching;
using Skein.Workloads.Pretrained;
using Skein.Workloads.Trained.Gguf;

namespace Skein.Cli.Export;

/// <summary><c>skein export --format gguf</c>: writes a language model as one file for llama.cpp.</summary>
internal static class GgufExport
{
    public const string Format = "gguf";

    private const string Int8 = "int8";

    private static readonly Dictionary<string, GgufDtype> Dtypes =
        Enum.GetValues<GgufDtype>().ToDictionary(static dtype => GgufEncoding.Of(dtype).Name);

    public static async Task<int> RunAsync(ParseResult parsed, string path, string output, string? quantization)
    {
        string dtype = ChooseDtype(parsed.GetValue(FolderExport.Dtype), quantization);
        PretrainedModel model = FolderExport.FindModel(path, Format);
        // These are refused before LibTorch is downloaded or loaded.
        GgufArchitecture.FindName(model);
        GgufExporter.CheckPath(output);
        await LibTorchFetch.EnsureLoadedAsync();
        using var interruption = new Interruption(ExportCommand.InterruptGrace);
        IReadOnlyList<Notice> notices = GgufExporter.Export(model, output, Dtypes[dtype], interruption.Token);

        foreach (Notice notice in notices) NoticeLog.Raise(notice);
        var file = new FileInfo(output);
        var result = new
        {
            Output = file.FullName,
            Format,
            Dtype = dtype,
            Quantization = quantization,
            Bytes = file.Length,
            Files = new[] { file.FullName },
            StoredColumns = FolderExport.ListStoredColumns(model),
            Notices = notices.Select(static notice => notice.Text),
        };
        string text = $"wrote {output} ({Quantity.FormatBytes(file.Length)}): {model.ModelType} in {dtype}\n"
            + $"{StoredValues.Format(result.StoredColumns)}\n"
            + "llama-server applies its chat template; Ollama needs a TEMPLATE in the Modelfile (docs/deploy/gguf.md)";
        return parsed.Print(result, text);
    }

    private static string ChooseDtype(string? dtype, string? quantization)
    {
        if (quantization is null) return Usage.OneOf("dtype", dtype ?? "fp32", [.. Dtypes.Keys.Except([Int8])]);
        if (dtype is not null) throw new UsageException($"--dtype {dtype} and --quantize {quantization} exclude each other: pass one");
        if (quantization == Int8) return Int8;
        throw new UsageException($"--format {Format} has no --quantize {quantization}: pass --quantize {Int8}, or --dtype fp16");
    }
}
