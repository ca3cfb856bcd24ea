using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>What <c>skein federated</c> does for the privacy of clients, and how others check it.</summary>
public sealed class FederatedPrivacyTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-privacy-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_training_ends_with_its_budget_and_its_ledger_shows_a_single_changed_byte()
    {
        (int code, string[] output, string[] errors) = await SimulateAsync(
            "noisy", "--clients", "20", "--fraction", "0.5", "--rounds", "12", "--noise-multiplier", "1", "--target-epsilon", "8");
        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Contains(errors, static line => line.EndsWith("another would exceed 8: stopping", StringComparison.Ordinal));
        JsonElement result = TrainingResult.Parse(output[^1]);
        int rounds = result.GetProperty("rounds").GetInt32();
        Assert.InRange(rounds, 3, 6);
        double epsilon = result.GetProperty("epsilon").GetDouble();
        Assert.InRange(epsilon, 6, 8);
        Assert.Equal((1e-5, 1), (result.GetProperty("delta").GetDouble(), result.GetProperty("noise_multiplier").GetDouble()));
        string run = result.RunDirectory();
        double[] spent = [.. File.ReadLines(Path.Combine(run, "metrics.jsonl")).Select(static line => Number(line, "epsilon"))];
        Assert.Equal(spent.Order(), spent);
        Assert.Equal(epsilon, spent[^1]);

        (code, output, errors) = await SkeinProcess.RunAsync("federated", "audit", run, "--json");
        Assert.True(code == 0, string.Join('\n', errors));
        Assert.Equal(epsilon, Number(output[^1], "epsilon"));
        Assert.Equal(rounds, Number(output[^1], "rounds"));

        string path = Path.Combine(run, "ledger.jsonl");
        byte[] ledger = await File.ReadAllBytesAsync(path);
        ledger[Array.IndexOf(ledger, (byte)'\n') + 50] ^= 1;
        await File.WriteAllBytesAsync(path, ledger);
        (code, _, errors) = await SkeinProcess.RunAsync("federated", "audit", run);
        Assert.Equal(1, code);
        Assert.StartsWith("skein: round 2 of the ledger was changed", Assert.Single(errors), StringComparison.Ordinal);
    }

    [Fact]
    public async Task Secure_aggregation_changes_no_bit_of_the_model()
    {
        string[] options = ["--rounds", "2", "--dropout", "0.1", "--seed", "5"];
        (_, string[] plain, _) = await SimulateAsync("plain", options);
        (_, string[] secure, _) = await SimulateAsync("secure", [.. options, "--secure-aggregation"]);
        Assert.Equal(TrainingResult.Parse(plain[^1]).Checksum(), TrainingResult.Parse(secure[^1]).Checksum());
        Assert.InRange(Number(secure[^1], "bytes_up"), 2 * Number(plain[^1], "bytes_up"), 2.5 * Number(plain[^1], "bytes_up"));
    }

    private Task<(int ExitCode, string[] Output, string[] Errors)> SimulateAsync(string name, params string[] options) =>
        runs.RunAsync(["federated", "simulate", .. options, "--json", "--run-dir", Path.Combine(directory, name)]);

    private static double Number(string json, string name) => TrainingResult.Parse(json).GetProperty(name).GetDouble();
}
