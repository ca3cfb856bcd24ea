using System.Text.Json;
using Skein.Cli.Observability;
using Skein.Core.Runs;
using Skein.Hosting.Observability;
using Skein.Jobs.Launching;

namespace Skein.Cli.Tests.Faults;

/// <summary>A run's records cover all of its attempts, and never end it.</summary>
[Trait("Tier", "Full")]
public sealed class RunRecordTests : IDisposable
{
    private readonly string run = Directory.CreateTempSubdirectory("skein-records-").FullName;

    private string[] Train => ["train", "digits", "--checkpoint-every", "10", "--checkpoint-sync", "--run-dir", run];

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Fact]
    public async Task A_job_that_can_write_none_of_its_records_trains_the_same_model()
    {
        await InProcess.SucceedsAsync([.. Train, "--max-steps", "20"]);
        string checksum = TrainSummary.Read(run)!.ParameterChecksum;
        Directory.Delete(run, recursive: true);
        string[] records = [RunFiles.Metrics, RunFiles.Membership, RunFiles.CheckpointLog, RunFiles.Choices, RunFiles.Status];
        foreach (string name in records) Directory.CreateDirectory(Path.Combine(run, name));

        await InProcess.SucceedsAsync([.. Train, "--max-steps", "20"]);

        TrainSummary summary = TrainSummary.Read(run)!;
        Assert.Equal(checksum, summary.ParameterChecksum);
        Assert.Single(summary.Notices, static notice => notice.Text.Contains(RunFiles.Metrics, StringComparison.Ordinal));
    }

    [Fact]
    public async Task The_summary_covers_all_attempts()
    {
        await InProcess.SucceedsAsync([.. Train, "--max-steps", "20"]);
        File.AppendAllLines(Path.Combine(run, RunFiles.Metrics), [JsonSerializer.Serialize(new { step = 21, elapsed_seconds = 1e6 })]);
        await InProcess.SucceedsAsync([.. Train, "--max-steps", "30", "--resume"]);
        await InProcess.SucceedsAsync([.. Train, "--max-steps", "40", "--resume"]);

        TrainSummary summary = TrainSummary.Read(run)!;
        Assert.Equal(4, summary.CheckpointsWritten);
        Assert.InRange(summary.WallSeconds, 1e6, 1.1e6);
    }

    [Fact]
    public async Task A_rollback_that_begins_with_skipped_steps_drops_their_earlier_lines()
    {
        await InProcess.SucceedsAsync([.. Train, "--max-steps", "20"]);
        string checkpoint = Path.Combine(run, RunFiles.CheckpointFolder, "step-00000010");

        await InProcess.SucceedsAsync([.. Train, "--max-steps", "20", "--resume-from", checkpoint, "--skip-steps", "11:18"]);

        double[] trained = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 19, 20];
        Assert.Equal(trained, StepSeries.Read(run, "loss").Steps);
        Assert.Equal(trained.Length, RunReader.ReadSteps(Path.Combine(run, RunFiles.Metrics)).Count);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_resume_appends_to_the_logs_and_a_refused_one_restores_them()
    {
        string log = Path.Combine(run, "rank-0.log");
        await InProcess.SucceedsAsync("launch", "-n", "2", "--run-dir", run, "--", "echo", "crash");
        await InProcess.SucceedsAsync("launch", "-n", "1", "--run-dir", run, "--resume", "--", "echo", "again");
        string both = File.ReadAllText(log);
        Assert.Matches("^crash\n--- resumed at .* ---\nagain\n$", both);
        Assert.Equal("crash\n", File.ReadAllText(Path.Combine(run, "rank-1.log")));

        using var rollback = new StartRollback(new() { Program = "skein", ProcessesPerNode = 1, RunDirectory = run, Resumes = true });
        File.AppendAllText(log, "refused\n");
        Assert.True(rollback.TryRestore());
        Assert.Equal(both, File.ReadAllText(log));
    }

    [Fact]
    public void A_thinned_curve_keeps_its_ends_a_gap_and_a_spike_of_one_step()
    {
        double[] steps = [.. Enumerable.Range(0, 100_000).Select(static step => (double)step)];
        double[] values = Array.ConvertAll(steps, Math.Sin);
        values[40_123] = 9;
        values[70_456] = double.NaN;
        int[] drawn = CurveThinning.Choose(steps, values, values);
        Assert.InRange(drawn.Length, 1000, 2003);
        Assert.Superset(new HashSet<int> { 0, 40_123, 70_456, 99_999 }, drawn.ToHashSet());
    }
}
