using Skein.Hosting.Clusters;
using Skein.Jobs.Resolving;
using Skein.Jobs.Settings;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>When a job saves: by its own options, by its launcher's, and by default.</summary>
public sealed class CheckpointOptionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-saving-").FullName;
    private readonly List<string> variables = [];

    private string Run => Path.Combine(folder, "run");

    public void Dispose()
    {
        foreach (string name in variables) Environment.SetEnvironmentVariable(name, null);
        Directory.Delete(folder, recursive: true);
    }

    [Theory]
    [InlineData("", 2, 600, null)]
    [InlineData("", 1, 600, null)]
    [InlineData("--elastic=1:2", 2, 600, null)]
    [InlineData("--keep=5", 1, 600, 5)]
    [InlineData("--checkpoint-every=10", 1, null, null)]
    [InlineData("--checkpoint-interval=off", 1, null, null)]
    [InlineData("--checkpoint-interval=90s", 2, 90, null)]
    public void Two_workers_save_by_time_on_any_hosts(string option, int workersPerHost, int? seconds, int? keep)
    {
        Set("RANK=0", "WORLD_SIZE=2", "LOCAL_RANK=0", $"LOCAL_WORLD_SIZE={workersPerHost}", "MASTER_ADDR=127.0.0.1", "MASTER_PORT=1");
        JobSpec spec = option.Split('=') is [var name, var value] ? new JobSpec().With(name, value) : new();
        ValidatedJob job = JobResolver.Validate(spec);

        CheckpointOptions saving = job.Checkpoints.ToOptions(Run, job);

        Assert.Equal((seconds, keep), ((int?)saving.Interval?.TotalSeconds, saving.Keep));
    }

    [Fact]
    public void A_launchers_options_apply_unless_the_job_has_its_own()
    {
        Set("RANK=0", "WORLD_SIZE=1", $"SKEIN_RUN_DIR={Run}", $"SKEIN_CHECKPOINT_DIR={Path.Combine(Run, "checkpoints")}");
        Set("SKEIN_CHECKPOINT_EVERY=10", "SKEIN_CHECKPOINT_INTERVAL=5m", "SKEIN_CHECKPOINT_KEEP=3", "SKEIN_RESUME=1");
        Assert.Equal(
            new JobSpec { CheckpointEvery = 10, CheckpointInterval = "5m", Keep = 7, Resume = true },
            LauncherCheckpointOptions.Take(new() { Keep = 7 }));

        Set($"SKEIN_CHECKPOINT_DIR={folder}");
        Assert.Equal(folder, LauncherCheckpointOptions.Take(new()).CheckpointDirectory);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("trees")]
    [InlineData("linear")]
    public async Task An_interval_shorter_than_a_step_saves_steps_that_can_be_resumed(string model)
    {
        string[] train = ["train", TaskSamples.Table(folder), "--target", "label", "--model", model, "--run-dir", Run];
        await InProcess.SucceedsAsync([.. train, "--max-steps", "20", "--checkpoint-interval", "1ms", "--checkpoint-sync"]);

        long last = Checkpoint.CompletedSteps(new FolderStorage(Path.Combine(Run, "checkpoints")))[0];
        await InProcess.SucceedsAsync([.. train, "--max-steps", "21", "--resume"]);
        Assert.Equal(last, TrainSummary.Read(Run)!.ResumedFromStep);
    }

    [Fact]
    public async Task Options_that_cannot_apply_are_refused()
    {
        await InProcess.RefusesAsync("--checkpoint-interval is 'soon': …", "train", "digits", "--checkpoint-interval", "soon");
        await InProcess.RefusesAsync(
            "--checkpoint-interval is '0': …", "launch", "-n", "1", "--run-dir", Run, "--checkpoint-interval", "0", "x");
        await InProcess.RefusesAsync("--preemptible is for jobs on …", "train", "digits", "--elastic", "1:2", "--preemptible");
        await InProcess.RefusesAsync("--preemptible needs --elastic …", "launch", "-n", "1", "--preemptible", "--", "true");
    }

    [Theory]
    [InlineData("slurm --preemptible -- skein train digits")]
    [InlineData("ssh --hosts HOSTS -- skein train digits --preemptible", Traits = ["Platform", "Linux"])]
    [InlineData("kubernetes --image skein --preemptible -- program")]
    [Trait("Tier", "Full")]
    public async Task Every_submission_makes_its_launchers_preemptible(string words)
    {
        string[] given = words.Replace("HOSTS", TaskSamples.Lines(folder, "hosts", ["a", "b"]), StringComparison.Ordinal).Split(' ');
        string[] lines =
            await InProcess.SucceedsAsync(["submit", given[0], "--nodes", "2", "--elastic", "1:2", "--dry-run", .. given[1..]]);

        Assert.Matches(@"(?s)launch.*--elastic\W+1:2\W+--preemptible", string.Join('\n', lines));
    }

    [Fact]
    public void A_specification_makes_its_cluster_job_preemptible()
    {
        var job = new ClusterJob { Program = "skein", Arguments = ["train"], Nodes = 2 };
        Assert.True(job.WithTraining(new() { Elastic = "1:2", Preemptible = true }).Preemptible);
        Assert.Throws<ClusterException>(job.WithTraining(new() { Preemptible = true }).Validate);
    }

    private void Set(params string[] assignments)
    {
        // The first use of the command clears Skein's variables.
        _ = InProcess.Root;
        foreach (string[] parts in assignments.Select(static assignment => assignment.Split('=', 2)))
        {
            variables.Add(parts[0]);
            Environment.SetEnvironmentVariable(parts[0], parts[1]);
        }
    }
}
