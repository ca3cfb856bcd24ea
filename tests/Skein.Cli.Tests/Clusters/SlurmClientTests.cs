using Skein.Hosting.Clusters;

namespace Skein.Cli.Tests.Clusters;

/// <summary>The Slurm back end against stand-ins for its commands.</summary>
[Trait("Platform", "Linux")]
public sealed class SlurmClientTests : IDisposable
{
    private readonly ClusterSandbox box = new();

    public void Dispose() => box.Dispose();

    [Fact]
    public async Task Options_are_on_the_command_line_of_sbatch_where_they_beat_its_variables()
    {
        box.Script("bin/squeue", "echo \"$*\" >\"$box/squeue\"");
        box.Script("bin/sbatch", """printf '%s\n' "$@" "array=$SBATCH_ARRAY_INX" "qos=$SBATCH_QOS" >"$box/sbatch"; echo '12;far'""");
        box.Set("SBATCH_ARRAY_INX", "1-3");
        box.Set("SBATCH_QOS", "low");
        await InProcess.RunAsync(
            "submit", "slurm", "--name", "a", "--detach", "--account", "my lab", "--sbatch=--cpus-per-gpu=4", "--", "true");
        string[] given = await File.ReadAllLinesAsync(box.PathOf("sbatch"));
        Assert.Empty(((string[])["--account=my lab", "--output=a-%j.log", "--cpus-per-gpu=4", "array=", "qos=low"]).Except(given));
        Assert.DoesNotContain(given, static word => word.StartsWith("--cpus-per-task", StringComparison.Ordinal));

        box.Script("bin/sacct", "exit 1");
        await InProcess.RunAsync("jobs", "status", "a");
        Assert.Contains("--clusters=far", await File.ReadAllTextAsync(box.PathOf("squeue")));
    }

    [Fact]
    public async Task A_job_that_Slurm_does_not_list_is_unknown_until_it_is_found()
    {
        box.Script("bin/squeue", "true");
        box.Script("bin/sacct", "exit 1");
        ClusterSandbox.Register("slurm", "a", ("log", box.PathOf("a-1.log")));
        Assert.Contains("\"state\":\"unknown\",\"exit_code\":null", (await InProcess.RunAsync("jobs", "cancel", "a", "--json")).Output[^1]);
        Assert.Null(JobRegistry.Default.Find("a")!.Result);

        box.Script("bin/sacct", "echo 'FAILED|7:0'");
        Assert.Equal(["job a (slurm 1) failed with exit code 7"], (await InProcess.RunAsync("jobs", "status", "a")).Output);
    }

    [Theory]
    [InlineData("RUNNING", false)]
    [InlineData("RUNNING", true)]
    [InlineData("COMPLETED", true)]
    public async Task A_job_that_Slurm_queues_without_answering_is_found_and_not_submitted_again(string state, bool appearsLate)
    {
        string queue = box.PathOf("queue"), accepted = $"12|{state}|0:0|0|N/A|a|None|skein|/work|";
        await File.WriteAllLinesAsync(queue, ["11|FAILED|1:0|0|N/A|a|None|skein|/work|"]);
        box.Script("bin/squeue", "cat \"$box/queue\"");
        box.Script("bin/sbatch", $"""
            echo submitted >>"$box/sbatch"
            {(appearsLate ? "" : $"echo '{accepted}' >>\"$box/queue\"")}
            echo 'sbatch: error: Batch job submission failed: Socket timed out on send/recv operation' >&2; exit 1
            """);
        (var backend, var job) = (new SlurmBackend(), new ClusterJob { Name = "a", Program = "true" });
        if (appearsLate)
        {
            Assert.True((await Assert.ThrowsAsync<ClusterException>(() => backend.SubmitAsync(job))).IsTemporary);
            await File.AppendAllLinesAsync(queue, [accepted]);
        }

        Assert.Equal("12", (await backend.SubmitAsync(job)).Id);
        Assert.Single(await File.ReadAllLinesAsync(box.PathOf("sbatch")));
    }

    [Theory]
    [InlineData("QOSMaxSubmitJobPerUserLimit", true)]
    [InlineData("Batch job submission failed: Unable to contact slurm controller (connect failure)", true)]
    [InlineData("Batch job submission failed: Invalid account or account/partition combination specified", false)]
    public async Task A_full_queue_is_told_from_a_wrong_request(string message, bool isTemporary)
    {
        box.Script("bin/squeue", "true");
        box.Script("bin/sbatch", $"echo 'sbatch: error: {message}' >&2; exit 1");
        var error = await Assert.ThrowsAsync<ClusterException>(() => new SlurmBackend().SubmitAsync(new ClusterJob { Program = "true" }));
        Assert.Equal((isTemporary, !isTemporary), (error.IsTemporary, error.IsBadRequest));
    }
}
