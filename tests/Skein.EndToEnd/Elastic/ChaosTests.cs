using System.Text.Json;
using Skein.Hosting.Observability;

namespace Skein.EndToEnd;

/// <summary>Faults that were asked for happen, are written down, and end as the documents say.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class ChaosTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-chaos-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_slow_and_a_cut_off_rank_are_waited_for_and_a_corrupted_one_is_found_out()
    {
        var (errors, faults) = await FailAsync(
            "--workers", "3", "--batch-size", "48", "--verify-replicas", "10",
            "--chaos", "slow:rank=1,factor=2; partition:rank=0,step=8,for=1s; corrupt:rank=2,step=25");
        const string Found = "skein: rank 2 differs from the majority (rank 0, 1) after step 30, first in 'model.";
        Assert.Contains(errors, static line => line.StartsWith(Found, StringComparison.Ordinal));
        Assert.Equal(["slow 1 ", "partition 0 8", "corrupt 2 25"], faults.Select(Describe));
        Assert.True(faults[2].GetProperty("seconds").GetDouble() - faults[1].GetProperty("seconds").GetDouble() >= 1);
        // The tensor that differs is the one that was changed.
        var changed = faults[2].GetProperty("what").GetString()!.Split(' ')[^1];
        Assert.Contains(errors, line => line.Contains($"'model.{changed}'", StringComparison.Ordinal));
    }

    [Fact]
    public async Task A_rank_is_killed_once_before_its_step_and_a_full_disk_takes_no_summary()
    {
        var (errors, faults) = await FailAsync(
            "--strategy", "gossip", "--gossip", "push", "--workers", "3", "--batch-size", "48", "--epochs", "30", "--restarts", "3",
            "--chaos", "kill:rank=1,step=5; disk-full:rank=0,step=9");
        Assert.Contains("skein: rank 1 was ended by signal 9 (SIGKILL), and is started again (1 of 3)", errors);
        Assert.DoesNotContain(errors, static line => line.Contains("(2 of 3)", StringComparison.Ordinal));
        Assert.Contains(errors, static line => line.StartsWith("skein: No space left on device : '", StringComparison.Ordinal));
        Assert.Equal(["disk-full 0 9", "kill 1 5"], faults.Select(Describe).Order());
        // Asynchronous losses differ from run to run, so findings about them may follow.
        Finding found = Diagnosis.Of(Path.Combine(directory, "run"))[0];
        Assert.Equal(("full-disk", 0), (found.Cause, found.Rank));
    }

    private async Task<(string[] Errors, JsonElement[] Faults)> FailAsync(params string[] options)
    {
        var run = Path.Combine(directory, "run");
        await using var job = SkeinProcess.Start(["train", "digits", "--run-dir", run, .. options]);
        Assert.True(await job.ExitAsync() == 1, string.Join('\n', job.Errors));
        Assert.Empty(job.Descendants);
        return (job.Errors, [.. File.ReadLines(Path.Combine(run, "faults.jsonl")).Select(TrainingResult.Parse)]);
    }

    private static string Describe(JsonElement fault) =>
        $"{fault.GetProperty("fault")} {fault.GetProperty("rank")} {(fault.TryGetProperty("step", out var step) ? step : "")}";
}
