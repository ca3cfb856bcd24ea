using System.Text.Json;
using Skein.Core.Files;
using Skein.Jobs.Resolving;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary><c>--optimizer muon</c>.</summary>
public sealed class MuonCommandTests : IDisposable
{
    private readonly TemporaryDirectory directory = new("skein-muon-");

    private string Run => directory.PathOf("run");

    public void Dispose() => directory.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resumed_run_matches_an_uninterrupted_one_from_a_job_file()
    {
        string job = directory.PathOf("job.json");
        await File.WriteAllTextAsync(job, """{ "workload": "digits", "optimizer": "muon", "max_steps": 90 }""");
        JsonElement whole = await TrainAsync(directory.PathOf("whole"), "--config", job);
        await TrainAsync(Run, "digits", "--optimizer", "muon", "--max-steps", "40", "--checkpoint-every", "40");
        JsonElement resumed = await TrainAsync(Run, "digits", "--optimizer", "muon", "--max-steps", "90", "--resume");

        Assert.Equal(whole.GetProperty("parameter_checksum").GetString(), resumed.GetProperty("parameter_checksum").GetString());
        Assert.InRange(whole.GetProperty("test_accuracy").GetDouble(), 0.9, 1);
        string index = await File.ReadAllTextAsync(Directory.GetFiles(Run, "index.json", SearchOption.AllDirectories)[0]);
        Assert.Contains("optimizer.0.weight.momentum_buffer", index, StringComparison.Ordinal);
        Assert.Contains("optimizer.0.bias.exp_avg", index, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("adamw", 0.002, "muon", 0.006)]
    [InlineData("momentum", 0.04, "muon", 0.005)]
    [InlineData("muon", 0.006, "adamw", 0.002)]
    public void The_default_rate_suits_the_optimizer(string usual, double usualRate, string chosen, double expected) =>
        Assert.Equal(expected, OptimizerChoice.LearningRateOf(chosen, new Hyperparameters(1, 8, usual, usualRate)), 1e-12);

    [Theory]
    [InlineData("train digits --workers 2 --strategy tensor", "tensor parallelism")]
    [InlineData("train digits --workers 2 --strategy parameter-server", "parameter servers")]
    [InlineData("train digits --workers 2 --backup-workers 1", "--backup-workers")]
    [InlineData("federated simulate digits", "federated training")]
    public async Task Unsupported_strategies_refuse_it_by_name(string command, string feature)
    {
        var result = await InProcess.RunAsync([.. command.Split(' '), "--optimizer", "muon", "--run-dir", Run]);
        Assert.Equal(2, result.ExitCode);
        Assert.Matches($"muon .*{feature}", Assert.Single(result.Errors));
        Assert.False(Directory.Exists(Run));
    }

    private static async Task<JsonElement> TrainAsync(string run, params string[] options)
    {
        Assert.Equal(0, (await InProcess.RunAsync(["train", .. options, "--run-dir", run])).ExitCode);
        return JsonElement.Parse(await File.ReadAllTextAsync(Path.Combine(run, "summary.json")));
    }
}
