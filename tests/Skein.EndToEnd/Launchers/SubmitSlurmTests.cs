using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary><c>skein submit slurm</c> and <c>skein jobs</c> on a real Slurm with two nodes.</summary>
[Trait("Part", "clusters")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class SubmitSlurmTests(TrainingRuns runs)
{
    /// <summary>Set <c>SLURM_TEST_REQUEUES=10</c> for the longest form of the test.</summary>
    public static TheoryData<int> ManyRequeues => [int.Parse(Environment.GetEnvironmentVariable("SLURM_TEST_REQUEUES") ?? "2")];

    [Theory]
    [InlineData(1)]
    [MemberData(nameof(ManyRequeues), Traits = ["Duration", "Long"])]
    public async Task A_job_that_is_requeued_at_its_time_limit_computes_the_bits_of_an_uninterrupted_run(int requeues)
    {
        await using TestCluster cluster = await StartAsync();
        string[] train = ["train", "digits", "--strategy", "ddp", "--epochs", "100000"];
        // The latency slows the steps without using the processor.
        await using SkeinProcess job = cluster.Skein(
        [
            "submit", "slurm", "--nodes", "2", "--name", "long", "--grace", "200", "--env", "SKEIN_EMULATE_LATENCY=25ms", "--", "skein",
            .. train, "--keep", "1000",
        ]);
        string run = Path.Combine(cluster.Work, "runs/long");
        for (int attempt = 0; attempt < requeues; attempt++)
        {
            await TrainsOnAsync();
            await cluster.RunAsync("scancel", "--batch", "--signal=USR1", "1");
            await RestartAsync(cluster, job);
        }

        await TrainsOnAsync();
        TestCluster.Signal(job, SkeinProcess.Terminate);
        Assert.Equal(130, await job.ExitAsync());
        Assert.Equal("CANCELLED", await StateAsync(cluster));

        // The cancellation saves too, if the ranks manage within Slurm's KillWait.
        Assert.InRange(SavedSteps().Length, requeues, requeues + 1);
        long step = SavedSteps().Max();
        string whole = cluster.PathOf("whole");
        await runs.CommandAsync(2, [.. train, "--max-steps", $"{step}", "--checkpoint-every", $"{step}", "--run-dir", whole]);
        string[] diff = await runs.CommandAsync(
            "checkpoint", "diff", $"{whole}/checkpoints/step-{step:D8}", $"{run}/checkpoints/step-{step:D8}");
        Assert.EndsWith("are identical", diff[^1], StringComparison.Ordinal);
        Assert.Equal(requeues, job.Output.Count(static line => line.Contains("resumed from", StringComparison.Ordinal)));

        long[] SavedSteps() => !Directory.Exists(Path.Combine(run, "checkpoints")) ? [] :
        [
            .. Directory.GetDirectories(Path.Combine(run, "checkpoints"), "step-*")
                .Where(static folder => File.Exists(Path.Combine(folder, "index.json"))).Select(static folder => long.Parse(folder[^8..])),
        ];

        // Only the next attempt gets beyond the step at which the previous one saved.
        Task TrainsOnAsync()
        {
            string later = $"\"step\":{SavedSteps().DefaultIfEmpty().Max() + 3},";
            string metrics = Path.Combine(run, "metrics.jsonl");
            return TestCluster.UntilAsync(
                () => Task.FromResult(File.Exists(metrics) && File.ReadAllText(metrics).Contains(later, StringComparison.Ordinal)),
                () => TestCluster.Transcript(job));
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_requeued_job_does_not_repeat_its_rollback()
    {
        await using TestCluster cluster = await StartAsync();
        string[] train = ["train", "digits", "--epochs", "100000", "--run-dir", "spiked"];
        await cluster.SkeinAsync(0, [.. train, "--max-steps", "8", "--checkpoint-every", "4"]);
        string[] rollback = ["--resume-from", "spiked/checkpoints/step-00000004", "--skip-steps", "6:7"];
        await using SkeinProcess job = cluster.Skein(["submit", "slurm", "--grace", "200", "--", "skein", .. train, .. rollback]);
        await TestCluster.UntilAsync(
            async () => (await ReadAsync("metrics.jsonl")).Contains("\"step\":20,", StringComparison.Ordinal),
            () => TestCluster.Transcript(job));

        await cluster.RunAsync("scancel", "--batch", "--signal=USR1", "1");
        await RestartAsync(cluster, job);

        await TestCluster.UntilAsync(async () => (await ReadStartsAsync()).Length == 3, () => TestCluster.Transcript(job));
        TestCluster.Signal(job, SkeinProcess.Terminate);
        Assert.Equal(130, await job.ExitAsync());
        long[] starts = await ReadStartsAsync();
        Assert.Equal([0, 4], starts[..2]);
        Assert.InRange(starts[2], 20, long.MaxValue);
        Assert.Equal(1, JsonElement.Parse(await ReadAsync("checkpoints/rollbacks.json")).GetArrayLength());

        Task<string> ReadAsync(string file) => File.ReadAllTextAsync(Path.Combine(cluster.Work, "spiked", file));

        async Task<long[]> ReadStartsAsync()
        {
            string[] lines = (await ReadAsync("membership.jsonl")).Split('\n')[..^1];
            return Array.ConvertAll(lines, static line => JsonElement.Parse(line).GetProperty("step").GetInt64());
        }
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_requeued_job_resumes_on_another_number_of_nodes_and_its_arguments_stay_data()
    {
        const string Program = """
            trap 'exit 75' TERM
            printf '%s\0' "$@" >arguments-$RANK
            echo "$SKEIN_JOB_SECRET" >secret-$RANK
            echo "world $WORLD_SIZE, resume '$SKEIN_RESUME', encryption $SKEIN_ENCRYPTION"
            [ -z "$SKEIN_RESUME" ] || exit 7
            sleep 3600 & wait
            """;
        await using TestCluster cluster = await StartAsync();
        await using SkeinProcess job = cluster.Skein(
        [
            "submit", "slurm", "--nodes", "2", "--grace", "200", "--json", "--", "sh", "-c", Program, "sh", .. TestCluster.AwkwardArguments,
        ]);
        await job.WaitForLinesAsync(2, static line => line.EndsWith("world 2, resume '', encryption on", StringComparison.Ordinal));
        Assert.Equal(TestCluster.AwkwardArguments, File.ReadAllText(Path.Combine(cluster.Work, "arguments-1")).Split('\0')[..^1]);
        Assert.False(File.Exists(Path.Combine(cluster.Work, "made")));
        string secret = File.ReadAllText(Path.Combine(cluster.Work, "secret-0")).Trim();
        Assert.Equal(64, secret.Length);
        string visible = await cluster.RunAsync(
            "sh", "-c", "scontrol --details show job 1; scontrol write batch_script 1 -; ps -eww -o args");
        Assert.DoesNotContain(secret, visible, StringComparison.Ordinal);

        await cluster.RunAsync("scancel", "--batch", "--signal=USR1", "1");
        await RestartAsync(cluster, job, "NumNodes=1");
        Assert.Equal(7, await job.ExitAsync());
        Assert.Contains("[0] world 1, resume '1', encryption on", job.Errors);
        JsonElement result = JsonElement.Parse(Assert.Single(job.Output));
        Assert.Equal("failed", Text(result, "state"));
        Assert.Equal((7, 1), (result.GetProperty("exit_code").GetInt32(), result.GetProperty("restarts").GetInt32()));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_detached_job_is_found_by_name_and_never_restarts_once_it_is_cancelled()
    {
        await using TestCluster cluster = await StartAsync();
        string refusal = Assert.Single((await cluster.SkeinAsync(2, "submit", "slurm", "--partition", "gpu", "--", "true")).Errors);
        Assert.Equal("skein: Slurm has no partition 'gpu': choose one of all", refusal);
        Assert.Empty(Directory.GetFileSystemEntries(cluster.Work));
        Assert.False(Directory.Exists(cluster.PathOf("state-home")));

        // Exit code 75 would requeue a job that was not cancelled.
        const string Program = "trap ': >terminated-$RANK; exit 75' TERM; echo waiting; sleep 3600 & wait";
        await cluster.SkeinAsync(0, "submit", "slurm", "--nodes", "2", "--name", "apart", "--detach", "--", "sh", "-c", Program);
        await using SkeinProcess logs = cluster.Skein("jobs", "logs", "apart", "--follow");
        await logs.WaitForLinesAsync(2, static line => line.EndsWith("] waiting", StringComparison.Ordinal));
        await cluster.SkeinAsync(2, "submit", "slurm", "--name", "apart", "--", "true");

        // As on another login node, where only Slurm knows the job.
        Directory.Delete(cluster.PathOf("state-home"), recursive: true);
        JsonElement status = JsonElement.Parse((await cluster.SkeinAsync(0, "jobs", "cancel", "apart", "--json")).Output[^1]);
        Assert.Equal(("apart", "cancelled"), (Text(status, "name"), Text(status, "state")));
        Assert.Equal(0, await logs.ExitAsync());
        Assert.Equal("CANCELLED", await StateAsync(cluster));
        Assert.Equal(2, Directory.GetFiles(cluster.Work, "terminated-*").Length);
    }

    private static Task<TestCluster> StartAsync() =>
        TestCluster.StartAsync("slurm-cluster.sh", ["/usr/sbin/slurmctld", "/usr/sbin/slurmd", "/usr/sbin/munged"]);

    private static string? Text(JsonElement json, string name) => json.GetProperty(name).GetString();

    private static Task<string> StateAsync(TestCluster cluster) => cluster.RunAsync("squeue", "--noheader", "--states=all", "--format=%T");

    /// <summary>Waits until the job is requeued, and spares it Slurm's delay of two minutes.</summary>
    private static async Task RestartAsync(TestCluster cluster, SkeinProcess job, params string[] changes)
    {
        await TestCluster.UntilAsync(async () => await StateAsync(cluster) == "PENDING", () => TestCluster.Transcript(job));
        // slurmd refuses a credential from the same second in which it revoked the previous attempt's.
        await Task.Delay(TimeSpan.FromSeconds(1.5));
        await cluster.RunAsync(["scontrol", "update", "JobId=1", .. changes, "StartTime=now"]);
    }
}
