using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>The checkpoint flags of <c>skein parameter-server coordinate</c> apply to the workers of its job.</summary>
public sealed class CoordinatorCheckpointTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-coordinator-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_coordinator_makes_its_workers_save_and_resume()
    {
        string saved = Path.Combine(directory, "saved");
        JsonElement first = await JobAsync(4, "--checkpoint-dir", saved, "--checkpoint-every", "2");
        Assert.Equal(["step-00000002", "step-00000004"], Directory.GetDirectories(saved).Select(Path.GetFileName).Order());

        JsonElement second = await JobAsync(6, "--checkpoint-dir", saved, "--resume");
        Assert.Equal(4, second.GetProperty("resumed_from_step").GetInt64());
        Assert.Equal([2], second.Numbers<long>("server_updates"));
        Assert.Equal(first.Losses(), second.Losses()[..4]);
    }

    private async Task<JsonElement> JobAsync(int steps, params string[] flags)
    {
        const string Start = "coordinator at ";
        (string, string?) secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(37));
        await using var coordinator = SkeinProcess.Start([secret], ["parameter-server", "coordinate", "--workers", "2", .. flags]);
        await coordinator.WaitForLinesAsync(1, static line => line.StartsWith(Start, StringComparison.Ordinal));
        string address = coordinator.Errors.Single(static line => line.StartsWith(Start, StringComparison.Ordinal))[Start.Length..];
        await using var server = SkeinProcess.Start([secret], "parameter-server", "serve", "--coordinator", address);
        await using SkeinProcess leader = Worker(0), other = Worker(1);
        JsonElement result = await TrainingResult.OfAsync(leader);
        Assert.Equal(0, await other.ExitAsync());
        return result;

        SkeinProcess Worker(int rank) => SkeinProcess.Start(
            [secret, ("RANK", $"{rank}"), ("WORLD_SIZE", "2"), ("SKEIN_COORDINATOR", address)],
            "train", "hospitals", "--strategy", "parameter-server", "--max-steps", $"{steps}", "--json",
            "--run-dir", $"{directory}/{steps}");
    }
}
