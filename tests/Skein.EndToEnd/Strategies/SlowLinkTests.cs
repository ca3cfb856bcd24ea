using System.Text.Json;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>Jobs that adapt to an emulated network, and their replays on one host without it.</summary>
public sealed class SlowLinkTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-slow-link-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_automatic_strategy_sends_less_on_a_slow_link_and_its_replay_has_the_same_bits()
    {
        // An exact step would send 38,440 bytes, which takes 150 ms.
        JsonElement job = await LaunchAsync(2, "2Mbit", "digits", "--strategy", "auto", "--max-steps", "150");

        string chosen = job.GetProperty("chosen_strategy").GetString()!;
        Assert.Contains("--compression", chosen, StringComparison.Ordinal);
        Assert.InRange(job.GetProperty("bytes_sent_per_worker").GetDouble(), 0, 150 * 38_440 / 2.0);
        Assert.InRange(job.GetProperty("test_accuracy").GetDouble(), 0.85, 1);
        Assert.Equal(job.Checksum(), await ReplayAsync());
        await using SkeinProcess byHand = SkeinProcess.Start(
            ["train", "digits", "--workers", "2", "--max-steps", "2", "--run-dir", $"{Run}-by-hand", "--json", .. chosen.Split(' ')]);
        Assert.Equal(chosen.Split(' ')[1], (await TrainingResult.OfAsync(byHand)).GetProperty("strategy").GetString());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_automatic_strategy_doubles_the_batch_on_a_slow_link_and_a_resume_without_it_keeps_that()
    {
        string[] training = ["language-model", "--strategy", "auto", "--context", "8", "--checkpoint-every", "2"];
        // So slow that the link dominates a step even on an overloaded machine. Two ranks never take more than twice the batch.
        JsonElement first = await LaunchAsync(2, "1Mbit", [.. training, "--max-steps", "2"]);
        string? replayed = await ReplayAsync();

        JsonElement resumed = await LaunchAsync(2, "10Gbit", [.. training, "--max-steps", "3", "--resume"]);

        Assert.Equal(first.Checksum(), replayed);
        Assert.All([first, resumed], static job => Assert.Equal(2 * 48, job.GetProperty("global_batch_size").GetInt32()));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Three_ranks_that_overlap_their_buckets_are_replayed_bit_for_bit()
    {
        string text = Repository.PathOf("README.md");
        JsonElement job = await LaunchAsync(
            3, "10Gbit", "language-model", "--text", text, "--context", "8", "--strategy", "ddp", "--max-steps", "3");

        Assert.Equal(job.Checksum(), await ReplayAsync());
    }

    [Fact]
    public async Task A_network_that_a_smaller_team_has_fitted_is_replayed_bit_for_bit()
    {
        JsonElement job = await LaunchAsync(2, "10Gbit", "digits", "--fit-workers", "1", "--max-steps", "10");

        Assert.Equal(job.Checksum(), await ReplayAsync());
    }

    private async Task<JsonElement> LaunchAsync(int ranks, string bandwidth, params string[] training)
    {
        await using SkeinProcess process = SkeinProcess.Start(
            ["launch", "-n", $"{ranks}", "--emulate-bandwidth", bandwidth, "--", .. SkeinProcess.Command, "train", .. training,
                "--run-dir", Run]);
        Assert.Equal(0, await process.ExitAsync());
        return TrainingResult.Parse(await File.ReadAllTextAsync(Path.Combine(Run, "summary.json")));
    }

    private async Task<string?> ReplayAsync()
    {
        await using SkeinProcess replay = SkeinProcess.Start("replay", Run, "--json");
        return (await TrainingResult.OfAsync(replay)).Checksum();
    }
}
