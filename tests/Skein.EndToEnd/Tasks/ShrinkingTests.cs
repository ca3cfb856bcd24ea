using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Quantization and pruning through the commands.</summary>
[Trait("Part", "tasks")]
[Trait("Platform", "x64")]
public sealed class ShrinkingTests(TrainingRuns runs) : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-shrinking-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_table_model_stays_accurate_when_it_is_quantized_or_pruned()
    {
        (string run, string file, string data) =
            (Path.Combine(folder, "run"), Path.Combine(folder, "m.onnx"), Path.Combine(folder, "p.csv"));
        File.Copy(Repository.PathOf("data/penguins.csv"), data);
        await RunAsync(
            "train", data, "--target", "species", "--epochs", "10", "--quantization-aware", "--sparsity", "0.5", "--run-dir", run);

        JsonElement int8 = await RunAsync("export", run, "--output", file, "--quantize", "int8");
        Assert.Contains("quantization-aware training", int8.GetProperty("notices").ToString(), StringComparison.Ordinal);
        JsonElement pruned = await RunAsync("export", run, "--output", file, "--prune", "0.5", "--fine-tune-steps", "100");
        Assert.Equal(100, pruned.GetProperty("pruning").GetProperty("fine_tuning_steps").GetInt32());
        Assert.All([int8, pruned], static result =>
        {
            Assert.InRange(result.GetProperty("bytes").GetInt64(), 0, result.GetProperty("original_bytes").GetInt64() / 2);
            Assert.InRange(result.GetProperty("verified_difference").GetDouble(), 0, 1e-4);
            Assert.InRange(result.GetProperty("metrics").GetProperty("export").GetProperty("auc").GetDouble(), 0.97, 1);
        });

        File.Delete(data);
        (int code, _, string[] errors) = await SkeinProcess.RunAsync(
            "export", run, "--output", file, "--prune", "0.5", "--quantize", "int8");
        Assert.Equal(2, code);
        Assert.Contains("pass --calibration-data", Assert.Single(errors), StringComparison.Ordinal);
        Assert.Equal(pruned.GetProperty("bytes").GetInt64(), new FileInfo(file).Length);
    }

    [Theory]
    [InlineData("export run --output m.onnx --prune 50", "--prune is 50")]
    [InlineData("export run --output m.onnx --quantize int4", "int8-dynamic")]
    [InlineData("train digits --sparsity 1", "--sparsity is 1")]
    [InlineData("train digits --sparsity 0.5 --strategy local-sgd --workers 2", "same weights in every step")]
    public async Task Bad_options_are_refused(string command, string message)
    {
        (int code, _, string[] errors) = await SkeinProcess.RunAsync(command.Split(' '));
        Assert.Equal(2, code);
        Assert.Contains(message, errors[0], StringComparison.Ordinal);
    }

    private async Task<JsonElement> RunAsync(params string[] arguments) =>
        JsonElement.Parse((await runs.CommandAsync([.. arguments, "--json"]))[^1]);
}
