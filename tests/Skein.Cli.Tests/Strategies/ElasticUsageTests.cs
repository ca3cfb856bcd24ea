using System.Text.Json;

namespace Skein.Cli.Tests;

/// <summary>Elastic jobs and replays that could not end well, or would destroy something, are not begun.</summary>
public sealed class ElasticUsageTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-replay-").FullName;

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Fact]
    public Task The_batch_has_to_do_for_workers_that_come_later() => InProcess.RefusesAsync(
        "a batch of 4 is too small for the 8 workers of --elastic 1:8: use --batch-size 8 or more",
        ["train", "--elastic", "1:8", "--workers", "2", "--batch-size", "4"]);

    [Fact]
    public Task A_run_with_checkpoints_is_not_replaced()
    {
        File.WriteAllText(Path.Combine(Directory.CreateDirectory($"{run}/checkpoints/step-00000007").FullName, "index.json"), "");
        return InProcess.RefusesAsync(
            $"{run} has the checkpoints of an earlier run, up to step 7: continue it with --resume, or choose another --run-dir",
            ["train", "--run-dir", run]);
    }

    [Fact]
    public Task A_replay_leaves_other_files_alone()
    {
        WriteRun("train", "--elastic", "1:2");
        return InProcess.RefusesAsync($"{run} …--run-dir", ["replay", run, "--run-dir", run]);
    }

    [Fact]
    public Task Residuals_that_were_lost_cannot_be_replayed()
    {
        WriteRun("train", "--elastic", "1:2", "--compression", "signsgd");
        return InProcess.RefusesAsync(
            "the run used --compression signsgd without --redundancy: a failed worker's residuals were lost, "
            + "so it cannot be reproduced bit for bit",
            ["replay", run]);
    }

    private void WriteRun(params string[] command)
    {
        File.WriteAllText(Path.Combine(run, "config.json"), JsonSerializer.Serialize(new { command, threads_per_worker = 1 }));
        File.WriteAllText(
            Path.Combine(run, "membership.jsonl"),
            """{"generation":1,"step":0,"samples":0,"world_size":2,"members":[0,1],"lost":1,"joined":1,"steps_lost":0,"""
            + """ "reason":"","time":"2026-01-01T00:00:00Z"}""");
    }
}
