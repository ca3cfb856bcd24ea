using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Jobs that lose workers and win others, against the same memberships without a loss.</summary>
[Trait("Part", "faults")]
public sealed class ElasticTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-elastic-").FullName;

    private string Members => Path.Combine(directory, "membership.jsonl");

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task A_job_that_lost_any_worker_ends_with_the_bits_of_its_replay()
    {
        // Two workers have two thirds of the batch of three, and need more steps.
        string[] training =
        [
            "digits", "--strategy", "sharded", "--elastic", "2:3", "--elastic-batch", "linear", "--straggler", "1:2", "--epochs", "3",
        ];
        // Rank 0 writes the run's files. A signal from the test could arrive after the last step.
        await using SkeinProcess job =
            SkeinProcess.Start(["train", .. training, "--chaos", "kill:rank=0,step=24", "--run-dir", directory, "--json"]);
        JsonElement result = await TrainingResult.OfAsync(job);
        int steps = result.GetProperty("steps").GetInt32();
        Assert.InRange(steps, 91, 135);
        Assert.Equal(steps, result.Losses().Length);
        Assert.Equal(1, result.GetProperty("members_lost").GetInt32());
        Assert.Single(result.Numbers<double>("recovery_seconds"));
        JsonElement[] generations = [.. File.ReadLines(Members).Select(TrainingResult.Parse)];
        Assert.Equal(generations.Length, result.GetProperty("generations").GetInt32());
        Assert.Equal([1, 2], generations[1].Numbers<int>("members"));
        Assert.StartsWith("rank 0 was lost", generations[1].GetProperty("reason").GetString());

        await using SkeinProcess replay = SkeinProcess.StartWarm("replay", directory, "--json");
        JsonElement undisturbed = await TrainingResult.OfAsync(replay);
        Assert.Equal(undisturbed.Checksum(), result.Checksum());
        Assert.Equal(undisturbed.Losses(), result.Losses());
        Assert.Contains($"equal, bit for bit (parameter checksum {result.Checksum()})", replay.Errors[^1], StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Workers_that_share_a_batch_unevenly_end_with_the_bits_of_their_replay_alone_too()
    {
        // The one that is left has a core more than before, and is not to use it. The tests' own setting would hide that.
        (string, string?)[] threads = [("OMP_NUM_THREADS", null)];
        await using SkeinProcess job = SkeinProcess.StartProgram(
            "dotnet", threads,
            [
                SkeinProcess.Program, "train", "digits", "--elastic", "1:2", "--batch-size", "51", "--epochs", "4", "--run-dir", directory,
                "--chaos", "kill:rank=1,step=40", "--json",
            ]);
        JsonElement result = await TrainingResult.OfAsync(job);
        Assert.Equal(1, result.GetProperty("members_lost").GetInt32());
        await using SkeinProcess replay =
            SkeinProcess.StartProgram("dotnet", threads, [SkeinProcess.Program, "replay", directory, "--json"]);
        Assert.Equal((await TrainingResult.OfAsync(replay)).Checksum(), result.Checksum());
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    public async Task A_job_that_is_terminated_between_two_generations_saves_and_goes_on_to_the_same_bits()
    {
        string[] training = ["digits", "--workers", "2", "--max-steps", "200"];
        string[] elastic = [.. training, "--elastic", "2:2", "--run-dir", directory];
        await using SkeinProcess job = SkeinProcess.Start(["train", .. elastic, "--straggler", "0:50"]);
        await TrainingResult.FirstStepAsync(directory);
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);
        await job.WaitForLinesAsync(1, static line => line.Contains("is started again", StringComparison.Ordinal));
        SkeinProcess.Signal(job.Worker(0), SkeinProcess.Terminate);
        Assert.Equal(75, await job.ExitAsync());
        await using SkeinProcess resuming = SkeinProcess.StartWarm(["train", .. elastic, "--resume", "--json"]);
        JsonElement resumed = await TrainingResult.OfAsync(resuming);
        Assert.InRange(resumed.GetProperty("resumed_from_step").GetInt32(), 1, 199);
        Assert.Equal((await runs.OnceAsync(training)).Checksum(), resumed.Checksum());
    }

    [Theory]
    [InlineData("pipeline", "--micro-batches", "2")]
    [InlineData("tensor")]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task A_lost_part_of_a_model_comes_back_from_the_memory_of_the_other_worker(params string[] strategy)
    {
        string[] training = ["digits", "--strategy", .. strategy, "--workers", "2", "--max-steps", "200"];
        await using SkeinProcess job = SkeinProcess.Start(
            ["train", .. training, "--redundancy", "1", "--redundancy-every", "5", "--straggler", "0:5", "--run-dir", directory, "--json"]);
        await TrainingResult.FirstStepAsync(directory);
        // Unlike --chaos, a signal can arrive in the middle of a step.
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);
        JsonElement result = await TrainingResult.OfAsync(job);
        Assert.Equal(1, result.GetProperty("members_lost").GetInt32());
        Assert.InRange(result.GetProperty("steps_lost").GetInt32(), 0, 5);
        Assert.Equal((await runs.OnceAsync(training)).Checksum(), result.Checksum());
    }

    [Theory]
    [InlineData("local-sgd")]
    [InlineData("gossip")]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task Where_workers_train_by_themselves_the_rest_go_on_and_a_replay_is_refused(string strategy)
    {
        await using SkeinProcess job = SkeinProcess.Start(
            ["train", "digits", "--strategy", strategy, "--elastic", "1:2", "--straggler", "0:10", "--run-dir", directory, "--json"]);
        await GenerationsAsync(job, 1);
        SkeinProcess.Signal(job.Worker(1), SkeinProcess.Kill);
        JsonElement result = await TrainingResult.OfAsync(job);
        Assert.Equal(600, result.GetProperty("steps").GetInt32());
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.93, 1);
        var (code, _, errors) = await SkeinProcess.RunAsync("replay", directory);
        Assert.Equal(2, code);
        MessageAssert.Names($"skein:…--strategy {strategy}", Assert.Single(errors));
    }

    [Fact]
    [Trait("Duration", "Long")]
    [Trait("Workers", "Cold")]
    public async Task The_metrics_have_the_local_steps_that_survivors_took_after_rank_0_was_killed()
    {
        await using SkeinProcess job = SkeinProcess.Start(
            "train", "digits", "--strategy", "local-sgd", "--local-steps", "20", "--elastic", "1:2", "--epochs", "2",
            "--chaos", "kill:rank=0,step=25", "--run-dir", directory, "--json");

        JsonElement result = await TrainingResult.OfAsync(job);

        Assert.Equal(1, result.GetProperty("members_lost").GetInt32());
        IEnumerable<int> steps = Core.Runs.RunReader.ReadSteps(Path.Combine(directory, "metrics.jsonl")).Select(line => (int)line.Step!);
        Assert.Equal(Enumerable.Range(1, 60), steps);
    }

    /// <summary>Waits until the job has had so many generations of workers.</summary>
    private async Task GenerationsAsync(SkeinProcess job, int count)
    {
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(100));
        while (!File.Exists(Members) || File.ReadLines(Members).Count() < count)
        {
            Assert.False(limit.IsCancellationRequested, string.Join('\n', job.Errors));
            await Task.Delay(20);
        }
    }
}
