using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary><c>skein federated simulate</c> as a process.</summary>
public sealed class FederatedTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-federated-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Without_options_it_learns_the_digits()
    {
        JsonElement result = await SimulateAsync("plain");
        Assert.InRange(result.GetProperty("test_accuracy").GetDouble(), 0.93, 1);
        Assert.Equal("fedavg", result.GetProperty("strategy").GetString());
        int rounds = result.GetProperty("rounds").GetInt32();
        double[] history = result.Numbers<double>("accuracy_history");
        Assert.Equal(rounds, history.Length);
        Assert.Equal(history[^1], result.GetProperty("test_accuracy").GetDouble());
        // Ten clients, and four bytes for each parameter either way.
        long bytes = 4 * result.GetProperty("parameter_count").GetInt64() * 10 * rounds;
        Assert.Equal((bytes, bytes), (result.GetProperty("bytes_up").GetInt64(), result.GetProperty("bytes_down").GetInt64()));
        Assert.Equal(JsonValueKind.Null, result.GetProperty("epsilon").ValueKind);
        string run = result.RunDirectory();
        Assert.Equal(rounds, File.ReadLines(Path.Combine(run, "metrics.jsonl")).Count());
        Assert.Equal(result.Checksum(), TrainingResult.Parse(File.ReadAllText(Path.Combine(run, "summary.json"))).Checksum());
        Assert.True(File.Exists(Path.Combine(run, "config.json")));
    }

    [Fact]
    public async Task The_same_command_ends_with_the_same_bits_on_any_number_of_workers()
    {
        string[] options =
        [
            "--clients", "30", "--fraction", "0.3", "--dropout", "0.3", "--rounds", "8", "--partition", "dirichlet:0.3",
            "--strategy", "scaffold", "--seed", "4",
        ];
        JsonElement one = await SimulateAsync("one", [.. options, "--workers", "1"]);
        JsonElement three = await SimulateAsync("three", [.. options, "--workers", "3"]);
        Assert.Equal(one.Checksum(), three.Checksum());
        Assert.InRange(one.GetProperty("updates_dropped").GetInt64(), 5, 50);
        Assert.Equal(9, one.GetProperty("clients_per_round").GetInt32());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Hospitals_gain_by_training_together()
    {
        // The short form, which other tests have not.
        await using var process = SkeinProcess.Start(
            [
                "train", "hospitals", "--strategy", "federated", "--partition", "natural", "--compare", "--json",
                "--run-dir", Path.Combine(directory, "hospitals"),
            ]);
        JsonElement result = await TrainingResult.OfAsync(process);
        Assert.Equal((5, "fedavg"), (result.GetProperty("clients").GetInt32(), result.GetProperty("strategy").GetString()));
        double[] alone = result.Numbers<double>("local_accuracies"), together = result.Numbers<double>("client_accuracies");
        double[] pooled = result.Numbers<double>("pooled_accuracies");
        Assert.Equal((5, 5, 5), (alone.Length, together.Length, pooled.Length));
        Assert.InRange(together.Average(), Math.Max(0.95, alone.Average() - 0.005), 1);
        Assert.InRange(pooled.Average(), 0.95, 1);
    }

    private async Task<JsonElement> SimulateAsync(string name, params string[] options)
    {
        string[] output = await runs.CommandAsync(
            ["federated", "simulate", .. options, "--json", "--run-dir", Path.Combine(directory, name)]);
        return TrainingResult.Parse(output[^1]);
    }
}
