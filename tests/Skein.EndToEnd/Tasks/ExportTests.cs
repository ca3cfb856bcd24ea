using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>From a user's table to predictions of the exported file, and which native libraries each command loads.</summary>
[Trait("Part", "tasks")]
[Trait("Platform", "Linux")]
public sealed class ExportTests(TrainingRuns runs) : IDisposable
{
    private const string LibTorch = "libtorch_cpu.so", OnnxRuntime = "libonnxruntime.so";

    private static readonly string Penguins = Repository.PathOf("data/penguins.csv");

    private readonly string folder = Directory.CreateTempSubdirectory("skein-export-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Exported_file_predicts_like_its_run_without_LibTorch()
    {
        (string run, string file) = (Path.Combine(folder, "run"), Path.Combine(folder, "penguins.onnx"));
        (JsonElement trained, string[] libraries) = await RunAsync(
            "train", Penguins, "--target", "species", "--epochs", "3", "--validation-split", "0.3", "--seed", "5", "--run-dir", run);
        Assert.Equal([LibTorch], libraries);

        JsonElement exported = JsonElement.Parse((await runs.CommandAsync("export", run, "--output", file, "--json"))[^1]);
        Assert.Equal(new FileInfo(file).Length, exported.GetProperty("bytes").GetInt64());
        Assert.InRange(exported.GetProperty("max_difference").GetDouble(), 0, 1e-4);
        foreach (string side in (string[])["original", "export"])
        {
            Assert.Equal(Accuracy(trained.GetProperty("test_metrics")), Accuracy(exported.GetProperty("metrics").GetProperty(side)));
            Assert.True(exported.GetProperty("latency_seconds").GetProperty(side).GetDouble() > 0);
        }

        (string fromRun, string fromFile) = (Path.Combine(folder, "run.csv"), Path.Combine(folder, "file.csv"));
        await runs.CommandAsync("predict", run, Penguins, "--output", fromRun);
        (_, libraries) = await RunAsync("predict", file, Penguins, "--output", fromFile);
        Assert.Equal([OnnxRuntime], libraries);
        Assert.Equal(File.ReadLines(fromRun).Select(Label), File.ReadLines(fromFile).Select(Label));

        await File.WriteAllBytesAsync(file, File.ReadAllBytes(file)[..1000], TestContext.Current.CancellationToken);
        (int code, _, string[] errors) = await SkeinProcess.RunAsync("evaluate", file, Penguins);
        Assert.Equal(2, code);
        Assert.Contains(file, Assert.Single(errors), StringComparison.Ordinal);

        static double Accuracy(JsonElement metrics) => metrics.GetProperty("accuracy").GetDouble();

        static string Label(string line) => line.Split(',')[0];
    }

    // The dynamic linker logs every library that it initializes, in a file for each process.
    private async Task<(JsonElement Result, string[] Libraries)> RunAsync(params string[] arguments)
    {
        string logs = Directory.CreateDirectory(Path.Combine(folder, Guid.NewGuid().ToString())).FullName;
        await using var process = SkeinProcess.Start(
            [("LD_DEBUG", "libs"), ("LD_DEBUG_OUTPUT", Path.Combine(logs, "ld"))], [.. arguments, "--json"]);
        Assert.True(await process.ExitAsync() == 0, string.Join('\n', process.Errors));
        string[] started =
            [.. Directory.GetFiles(logs).SelectMany(File.ReadLines).Where(line => line.Contains("calling init", StringComparison.Ordinal))];
        string[] known = [LibTorch, OnnxRuntime];
        return (JsonElement.Parse(process.Output[^1]),
            [.. known.Where(name => started.Any(line => line.Contains(name, StringComparison.Ordinal)))]);
    }
}
