using System.Net;
using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Core.Chaos;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Jobs that are not elastic, with a rank on each host. No launcher runs, so a busy machine cannot cut a save short.</summary>
[Trait("Part", "faults")]
public sealed class FailedJobTests(TrainingRuns runs) : IDisposable
{
    private const int LostStep = 8;

    private readonly string run = Directory.CreateTempSubdirectory("skein-failed-").FullName;

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Theory]
    [InlineData("mlp", 2, 0)]
    [InlineData("trees", 2, 1)]
    [InlineData("mlp", 3, 1)]
    [Trait("Duration", "Long")]
    public async Task The_survivors_save_a_step_that_resumes_to_the_undisturbed_model(string model, int ranks, int lost)
    {
        string[] job = CreateJob($"--model {model} --fit-workers 2");

        string errors = await FailAsync([.. Enumerable.Repeat(job, ranks)], lost);

        JsonElement resumed = await runs.AgainAsync([.. job, "--workers", "2", "--run-dir", run, "--resume"]);
        long step = resumed.GetProperty("resumed_from_step").GetInt64();
        // A survivor may learn of the loss before it has read the last message of the step before.
        Assert.InRange(step, LostStep - 2, LostStep - 1);
        Assert.Contains($"step {step} is saved", errors);
        JsonElement undisturbed = await runs.AgainAsync([.. job, "--workers", "2"]);
        Assert.Equal(undisturbed.GetProperty("parameter_checksum").GetString(), resumed.GetProperty("parameter_checksum").GetString());
    }

    [Theory]
    [InlineData("--strategy sharded", "could not be saved: this host has no checkpoint")]
    [InlineData("--strategy ddp --checkpoint-every 5 --checkpoint-sync", "from the checkpoint of step 5", Traits = ["Duration", "Long"])]
    [Trait("Workers", "Cold")]
    public async Task Steps_that_are_lost_are_named(string options, string expected) =>
        Assert.Contains(expected, await FailAsync([CreateJob(options), CreateJob(options)], lost: 0));

    [Fact]
    public async Task Hosts_with_different_learning_rates_are_refused()
    {
        string errors = await FailAsync([CreateJob("--learning-rate 0.01"), CreateJob("--learning-rate 0.05")], lost: 0);

        Assert.Contains("rank 0 has --learning-rate 0.01, but rank 1 has --learning-rate 0.05", errors);
    }

    private static string[] CreateJob(string options) =>
        [Repository.PathOf("data/penguins.csv"), "--target", "species", "--max-steps", "12", .. options.Split(' ')];

    // Runs each job as one rank, and returns the errors of all.
    private async Task<string> FailAsync(string[][] jobs, int lost)
    {
        var kill = FaultPlan.Parse($"kill:rank={lost},step={LostStep}", 1, jobs.Length);
        var secret = JobSecret.Generate();
        await using var store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        return string.Join('\n', await Task.WhenAll(jobs.Select(RunRankAsync)));

        async Task<string> RunRankAsync(string[] job, int rank)
        {
            await using var process = SkeinProcess.Start(
                [
                    ("RANK", $"{rank}"), ("WORLD_SIZE", $"{jobs.Length}"), ("LOCAL_RANK", "0"), ("LOCAL_WORLD_SIZE", "1"),
                    ("MASTER_ADDR", "127.0.0.1"), ("MASTER_PORT", $"{store.Endpoint.Port}"), ("SKEIN_LAUNCHER_STORE", "1"),
                    ("SKEIN_JOB_SECRET", secret.ToHex()), ("SKEIN_CHAOS", $"{kill}"), ("SKEIN_RUN_DIR", run), ("OMP_NUM_THREADS", "1"),
                ],
                ["train", .. job, "--run-dir", run]);
            Assert.NotEqual(0, await process.ExitAsync());
            return string.Join('\n', process.Errors);
        }
    }
}
