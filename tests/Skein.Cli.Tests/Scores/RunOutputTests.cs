using System.Text.Json;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>The commands that read a run leave its files alone, and show the state of its <c>status.json</c>.</summary>
[Trait("Tier", "Full")]
public sealed class RunOutputTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-output-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task No_output_replaces_a_file_of_the_run()
    {
        string table = await TrainAsync("--checkpoint-every", "3");
        string[] files = Directory.GetFiles(Run, "*", SearchOption.AllDirectories);
        byte[][] before = Array.ConvertAll(files, File.ReadAllBytes);

        foreach (string file in files) await InProcess.RefusesAsync($"…{file}…--output…", "report", Run, "--output", file);
        string metrics = Path.Combine(Run, "metrics.jsonl");
        await InProcess.RefusesAsync($"…{metrics}…--output…", "predict", Run, table, "--output", metrics);

        Assert.Equal(before, Array.ConvertAll(files, File.ReadAllBytes));
        for (int time = 0; time < 2; time++) await InProcess.SucceedsAsync("report", Run, "--output", Path.Combine(Run, "report.html"));
    }

    [Theory]
    [InlineData("saved", "stopped and saved", "stopped")]
    [InlineData("failed", "interrupted", "stopped")]
    [InlineData("failed", "the disk is full", "failed")]
    public async Task A_run_that_has_just_ended_has_the_state_and_message_of_its_status(string state, string message, string shown)
    {
        await TrainAsync();
        File.Delete(Path.Combine(Run, "summary.json"));
        await File.WriteAllTextAsync(Path.Combine(Run, "status.json"), JsonSerializer.Serialize(new { state, message }), Token);
        string report = Path.Combine(folder, "report.html");

        // A run that is taken for running would keep skein top waiting.
        Assert.NotEqual(RunPhase.Running, RunState.Read(Run).Phase);
        string[] top = await InProcess.SucceedsAsync("top", Run);
        await InProcess.SucceedsAsync("report", Run, "--output", report);

        MessageAssert.Names($"{shown}…{message}", string.Join(' ', top));
        Assert.Contains($"\"phase\":\"{shown}\",\"message\":\"{message}\"", await File.ReadAllTextAsync(report, Token));
        Assert.Equal(shown == "failed", Diagnosis.Of(Run).Any(found => found.Cause == "failed" && found.Evidence.Contains(message)));
    }

    private async Task<string> TrainAsync(params string[] options)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 200).Select(static row => $"{row * 37 % 101},{(row * 37 % 101) + (row % 7)}");
        string table = TaskSamples.Lines(folder, "rows.csv", rows.Prepend("x,y"));
        await InProcess.SucceedsAsync(["train", table, "--target", "y", "--model", "trees", "--trees", "5", "--run-dir", Run, .. options]);
        return table;
    }
}
