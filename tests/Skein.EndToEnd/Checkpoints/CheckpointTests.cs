using System.Globalization;
using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Jobs that are stopped or end, and go on from what they have saved, against those that nobody has stopped.</summary>
[Trait("Part", "faults")]
public sealed class CheckpointTests(TrainingRuns runs) : IDisposable
{
    private const int User1 = 10;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-resume-").FullName;

    private string Checkpoints => Path.Combine(directory, "checkpoints");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    public async Task A_job_of_which_one_worker_is_told_to_end_goes_on_to_the_same_bits()
    {
        string[] training = ["digits", "--workers", "2", "--batch-size", "48", "--epochs", "1000000"];
        await using SkeinProcess job = SkeinProcess.Start(["train", .. training, "--run-dir", directory, "--straggler", "0:10"]);
        await TrainingResult.FirstStepAsync(directory);
        job.Signal(User1);
        using (var limit = new CancellationTokenSource(SkeinProcess.Prompt))
        {
            while (!File.Exists(Path.Combine(Checkpoints, "latest"))) await Task.Delay(20, limit.Token);
        }

        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Terminate);
        Assert.Equal(75, await job.ExitAsync(SkeinProcess.Prompt));
        string said = Assert.Single(job.Errors, static line => line.StartsWith("skein: ", StringComparison.Ordinal));
        MessageAssert.Names("saved…--resume", said);
        Assert.Empty(job.Descendants);
        Assert.Equal(2, Directory.GetFiles(Checkpoints, "index.json", SearchOption.AllDirectories).Length);

        long saved = TrainingResult.LastSavedStep(directory);
        training = [.. training, "--max-steps", $"{saved + 100}"];
        var resumed = await runs.AgainAsync([.. training, "--run-dir", directory, "--resume"]);
        var whole = await runs.OnceAsync(training);
        Assert.Equal(whole.Checksum(), resumed.Checksum());
        Assert.Equal(whole.Losses(), resumed.Losses());
        Assert.Equal(saved, resumed.GetProperty("resumed_from_step").GetInt64());
    }

    [Fact]
    public async Task A_named_checkpoint_resumes_in_another_run_to_the_same_bits()
    {
        string[] training = ["digits", "--workers", "2", "--max-steps", "30"];
        var whole = await runs.AgainAsync([.. training, "--checkpoint-every", "10", "--run-dir", directory]);
        string named = Path.Combine(Checkpoints, "step-00000010");
        await using SkeinProcess job =
            SkeinProcess.Start(["train", .. training, "--resume-from", named, "--run-dir", Path.Combine(directory, "branch"), "--json"]);
        JsonElement resumed = await TrainingResult.OfAsync(job);
        Assert.Equal((10, whole.Checksum()), (resumed.GetProperty("resumed_from_step").GetInt32(), resumed.Checksum()));
        Assert.Single(job.Errors, line => line.Contains(named, StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    public async Task A_job_that_cannot_save_within_its_grace_ends_all_the_same_and_claims_nothing()
    {
        const int Stop = 19;
        await using SkeinProcess job = SkeinProcess.Start(
            "train", "--workers", "2", "--epochs", "100000", "--grace", "1", "--run-dir", directory);
        await TrainingResult.FirstStepAsync(directory);
        // Either worker could save alone.
        SkeinProcess.Signal(job.Worker(0), Stop);
        SkeinProcess.Signal(job.Worker(1), Stop);
        job.Signal(SkeinProcess.Terminate);
        Assert.DoesNotContain(await job.ExitAsync(TimeSpan.FromSeconds(20)), (int[])[0, 75]);
        Assert.Empty(Directory.GetFiles(directory, "index.json", SearchOption.AllDirectories));
        await job.NothingLeftAsync(SkeinProcess.Prompt);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    [Trait("Duration", "Long")]
    public async Task Workers_of_asynchronous_servers_save_when_any_is_told_to_end()
    {
        await using SkeinProcess job = SkeinProcess.Start(
            "train", "--strategy", "parameter-server", "--consistency", "ssp:2", "--workers", "2", "--epochs", "100000",
            "--run-dir", directory);
        await TrainingResult.FirstStepAsync(directory);
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Terminate);
        Assert.True(await job.ExitAsync() == 75, string.Join('\n', job.Errors));
        Assert.Single(Directory.GetFiles(Checkpoints, "index.json", SearchOption.AllDirectories));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    [Trait("Duration", "Long")]
    public async Task Workers_that_push_save_when_any_is_told_to_end_and_go_on_from_there()
    {
        string[] training = ["digits", "--strategy", "gossip", "--gossip", "push", "--workers", "2", "--run-dir", directory];
        await using SkeinProcess job = SkeinProcess.Start(["train", .. training, "--epochs", "100000", "--checkpoint-every", "300"]);
        using (var limit = new CancellationTokenSource(2 * SkeinProcess.Prompt))
        {
            while (!File.Exists(Path.Combine(Checkpoints, "latest"))) await Task.Delay(20, limit.Token);
        }

        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Terminate);
        Assert.Equal(75, await job.ExitAsync());
        long saved = long.Parse(Directory.GetDirectories(Checkpoints).Max()![^8..], CultureInfo.InvariantCulture);
        MessageAssert.Names($"after step {saved}…saved", Assert.Single(job.Errors, static line => line.Contains("skein: ")));

        // One step teaches neither worker anything: both have it from the checkpoint.
        var resumed = await runs.AgainAsync([.. training, "--epochs", "100000", "--max-steps", $"{saved + 1}", "--resume"]);
        Assert.Equal(saved, resumed.GetProperty("resumed_from_step").GetInt64());
        Assert.Equal(saved + 1, resumed.GetProperty("steps").GetInt64());
        Assert.InRange(resumed.GetProperty("test_accuracy").GetDouble(), 0.8, 1);
        Assert.InRange(resumed.GetProperty("consensus_distance").GetDouble(), 0, 0.5);
    }

    [Fact]
    public async Task What_two_sharded_workers_have_saved_a_pipeline_goes_on_with()
    {
        string[] first =
        [
            .. TrainingRuns.FiftyOfDigits[..^1], "25", "--workers", "2", "--strategy", "sharded", "--checkpoint-every", "10", "--keep", "2",
        ];
        var half = await runs.AgainAsync([.. first, "--run-dir", directory]);
        Assert.Equal(3, half.GetProperty("checkpoints_written").GetInt32());
        Assert.Equal(
            ["step-00000020", "step-00000025"],
            Directory.GetDirectories(Checkpoints).Select(Path.GetFileName).Order(StringComparer.Ordinal));
        JsonElement[] noted = [.. File.ReadLines(Checkpoints + ".jsonl").Select(TrainingResult.Parse)];
        Assert.Equal([10, 20, 25], noted.Select(static line => line.GetProperty("step").GetInt32()));
        Assert.Equal(
            new DirectoryInfo(Path.Combine(Checkpoints, "step-00000025")).GetFiles("*.safetensors").Sum(static file => file.Length),
            noted[^1].GetProperty("bytes").GetInt64());
        var second = await runs.AgainAsync(
            [
                .. TrainingRuns.FiftyOfDigits, "--workers", "2", "--strategy", "pipeline", "--resume", "--checkpoint-dir", Checkpoints,
                "--run-dir", Path.Combine(directory, "second"),
            ]);
        Assert.Equal(25, second.GetProperty("resumed_from_step").GetInt64());
        TrainingResult.AssertSameLosses((await runs.DigitsAsync()).Losses(), second.Losses());
    }
}
