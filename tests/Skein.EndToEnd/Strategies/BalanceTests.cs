using System.Text.Json;

namespace Skein.EndToEnd;

public sealed class BalanceTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-balance-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_resumed_run_records_its_shares_and_its_replay_has_the_same_bits()
    {
        string run = Path.Combine(folder, "run");
        string[] training = ["train", "digits", "--workers", "2", "--batch-size", "48", "--run-dir", run, "--json"];

        // Shares from a log stand in for timing. The first attempt's last choice is in steps that the second one repeats.
        await TrainAsync([.. training, "--max-steps", "12", "--checkpoint-every", "6", "--keep", "2"], (3, "12,36"), (9, "40,8"));
        Directory.Delete(Directory.GetDirectories(Path.Combine(run, "checkpoints"), "*12").Single(), recursive: true);
        JsonElement result = await TrainAsync([.. training, "--max-steps", "20", "--resume"], (15, "30,18"));

        await using SkeinProcess replay = SkeinProcess.Start("replay", run, "--json");
        Assert.Equal(result.Checksum(), (await TrainingResult.OfAsync(replay)).Checksum());
        Assert.Equal(6, result.GetProperty("resumed_from_step").GetInt32());
        Assert.Equal([0.625, 0.375], result.Numbers<double>("batch_shares"));
    }

    private async Task<JsonElement> TrainAsync(string[] command, params (int Step, string Shares)[] choices)
    {
        await File.WriteAllLinesAsync(
            Path.Combine(folder, "choices.jsonl"),
            choices.Select(static choice => $$"""{"step":{{choice.Step}},"name":"batch_shares","value":"{{choice.Shares}}"}"""));
        await using SkeinProcess job = SkeinProcess.Start([("SKEIN_REPLAY_OF", folder)], command);
        return await TrainingResult.OfAsync(job);
    }
}
