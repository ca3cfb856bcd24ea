using System.Text.Json;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>The note on ONNX's limit, which the tests lower to a share of a real export.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class ExportLimitTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-export-limit-").FullName;

    public ExportLimitTests()
    {
        var random = new Random(1);
        IEnumerable<string> rows = Enumerable.Range(0, 3000).Select(row => $"s{row % 100},{random.NextDouble():R},{row % 100 % 7}.{row}");
        TaskSamples.Lines(folder, "table.csv", rows.Prepend("shop,x,y"));
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("--model mlp --max-steps 1", 0.5)]
    [InlineData("--model auto --max-steps 1", 0.02)]
    [InlineData("--model trees --trees 40 --tree-option num_leaves=4 --tree-option early_stopping_round=0", 0.5)]
    public async Task A_model_that_export_refuses_was_announced(string options, double share)
    {
        string file = Path.Combine(folder, "model.onnx");
        Assert.Empty(await TrainAsync("fitting", options));
        await NewTaskTests.JsonAsync("export", Path.Combine(folder, "fitting"), "--output", file);
        ModelSizes.Current = new() { LargestOnnx = (long)(share * new FileInfo(file).Length) };

        string[] notes = await TrainAsync("large", options);
        (int code, _, string[] errors) = await InProcess.RunAsync("export", Path.Combine(folder, "large"), "--output", file);

        Assert.Contains("refuse this model", Assert.Single(notes));
        Assert.NotEqual(0, code);
        Assert.Contains("2 GiB", errors[^1]);
    }

    // Returns the notes on limits.
    private async Task<string[]> TrainAsync(string run, string options)
    {
        JsonElement summary = await NewTaskTests.JsonAsync(
            ["train", Path.Combine(folder, "table.csv"), "--target", "y", "--run-dir", Path.Combine(folder, run), .. options.Split(' ')]);
        return
        [
            .. from notice in summary.GetProperty("notices").EnumerateArray()
               where notice.GetProperty("code").GetString() == "size-limit"
               select notice.GetProperty("text").GetString()!,
        ];
    }
}
