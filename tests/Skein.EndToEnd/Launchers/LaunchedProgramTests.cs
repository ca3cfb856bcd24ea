using System.Text.Json;
using Skein.Hosting.Observability;

namespace Skein.EndToEnd;

/// <summary>Unedited samples get a complete run directory from <c>skein launch --run-dir</c>.</summary>
public sealed class LaunchedProgramTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-launched-").FullName;

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Theory]
    [InlineData("QuickStart")]
    [InlineData("Elastic", "--elastic", "2:2", Traits = ["Duration", "Long"])]
    public async Task A_sample_leaves_metrics_events_membership_a_summary_and_its_model(string sample, params string[] options)
    {
        (int code, string[] output, string[] errors) =
            await SkeinProcess.RunAsync(["launch", "-n", "2", "--run-dir", run, .. options, "--", "dotnet", SampleTests.PathOf(sample)]);
        Assert.True(code == 0, string.Join('\n', errors));
        var state = RunState.Read(run);
        Assert.Equal((RunPhase.Finished, sample, 2), (state.Phase, state.Workload, state.Workers));
        Assert.Equal(state.Steps, state.Step);
        Assert.Equal(SampleTests.Numbers(output[^1])[^1], state.Accuracy!.Value, 0.00051);
        Assert.All(["metrics.jsonl", "rank-1.metrics.jsonl"], name => Assert.Equal(
            Enumerable.Range(1, (int)state.Step),
            File.ReadLines(Path.Combine(run, name)).Select(static line => JsonElement.Parse(line).GetProperty("step").GetInt32())));
        Assert.Single(File.ReadLines(Path.Combine(run, "membership.jsonl")));
        Assert.Single(Directory.GetFiles(run, "events.out.tfevents.*"));
        Assert.True(File.Exists(Path.Combine(run, "model", "model.safetensors")));
        Assert.DoesNotContain(Diagnosis.Of(run), static found => found.Cause == "interrupted");
    }
}
