using System.CommandLine;
using Skein.Export;
using Skein.Workloads;

namespace Skein.Benchmarks.Shrinking;

/// <summary>Exports a Fashion-MNIST model in several sizes, and compares the files with one that ONNX Runtime's tools quantize.</summary>
internal static class ShrinkBenchmark
{
    private static readonly Dictionary<string, ModelExportOptions> Variants = new()
    {
        ["float"] = new(),
        ["int8"] = new() { Quantization = Quantization.Int8 },
        ["pruned"] = new() { Prune = 0.5 },
    };

    public static Command Command()
    {
        var model = new Argument<string>("MODEL") { Description = "A run of the workload fashion-mnist" };
        var images = new Option<int>("--images") { DefaultValueFactory = static _ => 10_000, Description = "Test images to evaluate" };
        var python = new Option<string>("--python")
        { DefaultValueFactory = static _ => "python3", Description = "Needs onnx, onnxruntime and sympy" };
        var command = new Command("shrink", "Size, accuracy and speed of int8 and pruned exports") { model, images, python };
        command.SetAction(async (parsed, cancellationToken) =>
        {
            DirectoryInfo folder = Directory.CreateTempSubdirectory("skein-shrink-");
            try
            {
                foreach ((string name, ModelExportOptions options) in Variants)
                {
                    string file = Path.Combine(folder.FullName, $"{name}.onnx");
                    await ModelExporter.ExportAsync(
                        parsed.GetRequiredValue(model), file, options with { CancellationToken = cancellationToken });
                }

                string script = Path.Combine(AppContext.BaseDirectory, "Shrinking", "compare_exports.py");
                string data = Workload.Find("fashion-mnist")!.External!.Find()
                    ?? throw new FileNotFoundException("Fashion-MNIST is missing");
                Console.Write(await ChildProcess.OutputAsync(
                    parsed.GetRequiredValue(python), [script, folder.FullName, data, $"{parsed.GetValue(images)}"], cancellationToken));
            }
            finally
            {
                folder.Delete(recursive: true);
            }
        });
        return command;
    }
}
