using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Elastic jobs with faults at known steps, against the losses of one process that has none.</summary>
[Trait("Part", "faults")]
[Trait("Duration", "Long")]
public sealed class ElasticChaosTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-elastic-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("--strategy", "ddp")]
    [InlineData("--redundancy", "1")]
    public async Task A_flipped_bit_gets_into_no_checkpoint_and_the_others_go_back_to_what_they_had_agreed_on(params string[] options)
    {
        JsonElement result = await TrainAsync(
            "corrupt:rank=0,step=22", ["--elastic", "1:3", "--verify-replicas", "20", "--checkpoint-every", "25", .. options]);
        Assert.Equal(1, result.GetProperty("members_lost").GetInt32());
        Assert.Equal(5, result.GetProperty("steps_lost").GetInt32());
        Assert.Contains("rank 0 differs", File.ReadAllText(Path.Combine(directory, "membership.jsonl")));
    }

    [Fact]
    public async Task A_mesh_goes_on_with_its_other_copy_and_counts_the_checkpoints_of_all_generations()
    {
        JsonElement result = await TrainAsync(
            "kill:rank=0,step=24",
            "--elastic", "2:4", "--strategy", "mesh", "--mesh", "dp=2,pp=2", "--checkpoint-every", "20", "--checkpoint-sync");
        Assert.Single(result.Numbers<double>("recovery_seconds"));
        // The mirror may be older than the first checkpoint, which is then written again.
        Assert.InRange(result.GetProperty("checkpoints_written").GetInt32(), 3, 4);
        Assert.InRange(result.GetProperty("checkpoint_pause_seconds").GetDouble(), 1e-4, result.GetProperty("wall_seconds").GetDouble());
        Assert.InRange(result.GetProperty("goodput").GetDouble(), 1e-3, 1);
        await AssertReplayedAsync(result);
    }

    // More than the mirrors are for, and all.
    [Theory]
    [InlineData("sharded", "1:3")]
    [InlineData("ddp", "1:2")]
    public async Task What_is_lost_with_two_workers_at_once_comes_from_the_last_checkpoint(string strategy, string size)
    {
        JsonElement result = await TrainAsync(
            "kill:rank=0,step=24; kill:rank=1,step=24",
            "--elastic", size, "--strategy", strategy, "--checkpoint-every", "20", "--checkpoint-sync");
        Assert.Equal(20, result.GetProperty("resumed_from_step").GetInt32());
    }

    [Fact]
    public async Task A_job_whose_network_was_cut_is_replayed_over_the_same_transport()
    {
        JsonElement result = await TrainAsync("partition:rank=1,step=24,for=100ms", "--elastic", "3:3", "--strategy", "sharded");
        await AssertReplayedAsync(result);
    }

    [Fact]
    public async Task Peers_that_compress_begin_their_copies_anew_when_one_of_them_is_replaced()
    {
        JsonElement result = await TrainingResult.RunAsync(
        [
            "digits", "--strategy", "gossip", "--compression", "topk:0.3", "--elastic", "2:2", "--chaos", "kill:rank=0,step=24",
            "--run-dir", directory,
        ]);
        Assert.All(["members_lost", "members_joined", "restarts"], name => Assert.Equal(1, result.GetProperty(name).GetInt32()));
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.93, 1);
    }

    [Theory]
    [InlineData("sharded", "; kill:rank=0,step=38; kill:rank=1,step=38")]
    [InlineData("pipeline", "; kill:rank=0,step=38; kill:rank=1,step=38")]
    [InlineData("ddp", "")]
    public async Task Dropout_patience_and_the_best_model_outlast_losses_also_during_a_recovery(string strategy, string more)
    {
        string[] undisturbed = await RunAsync("undisturbed");
        Assert.StartsWith("Patience after", undisturbed[^1], StringComparison.Ordinal);
        Assert.Equal(undisturbed, await RunAsync("lost", "--chaos", $"kill:rank=1,step=23{more}"));

        async Task<string[]> RunAsync(string name, params string[] faults)
        {
            string run = Path.Combine(directory, name);
            var (code, output, errors) = await SkeinProcess.RunAsync(
            [
                "launch", "-n", "2", "--elastic", "2:2", "--run-dir", run, .. faults, "--",
                "dotnet", SampleTests.PathOf("Skein.TrainingWorker"), "remember", strategy, Path.Combine(run, "checkpoints"),
            ]);
            Assert.True(code == 0, string.Join('\n', errors));
            return [.. output.Select(static line => line.Split("] ")[^1])];
        }
    }

    [Fact]
    public async Task A_custom_loop_continues_without_its_first_rank()
    {
        await using SkeinProcess job = SkeinProcess.Start(
            "launch", "-n", "2", "--elastic", "1:2", "--run-dir", directory, "--chaos", "kill:rank=0,step=310",
            "--", "dotnet", SampleTests.PathOf("Elastic"), "loop");
        Assert.True(await job.ExitAsync() == 0, string.Join('\n', job.Errors));
        Assert.Contains(job.Errors, static line => line.Contains("rank 0 was ended by signal 9", StringComparison.Ordinal));
        Assert.InRange(SampleTests.Numbers(job.Output[0])[^1], 0.95, 1);
    }

    private async Task AssertReplayedAsync(JsonElement result)
    {
        await using SkeinProcess replay = SkeinProcess.Start("replay", directory, "--json");
        Assert.Equal(result.Checksum(), (await TrainingResult.OfAsync(replay)).Checksum());
    }

    private async Task<JsonElement> TrainAsync(string faults, params string[] options)
    {
        JsonElement result = await TrainingResult.RunAsync(
            [.. TrainingRuns.FiftyOfDigits, .. options, "--chaos", faults, "--run-dir", directory]);
        TrainingResult.AssertSameLosses((await runs.DigitsAsync()).Losses(), result.Losses());
        return result;
    }
}
