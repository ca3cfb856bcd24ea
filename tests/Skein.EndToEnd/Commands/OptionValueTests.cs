using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Hosting.Observability;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>What values of options come to in a run.</summary>
public sealed class OptionValueTests(TrainingRuns runs) : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-options-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_rule_of_the_compression_that_is_for_no_parameter_is_named()
    {
        (int code, _, string[] errors) = await SkeinProcess.RunAsync(
            "train", "digits", "--workers", "2", "--compression", "fp16;biases=none", "--run-dir", Run("rule"));
        Assert.Equal(2, code);
        MessageAssert.Names("skein: --compression is fp16;biases=none…mlp…'biases'", Assert.Single(errors));
    }

    [Theory]
    [InlineData("--workers 1", "on rank 0")]
    [InlineData("--workers 2", "on (every rank|rank [01])")]
    [InlineData("--workers 2 --strategy local-sgd", "on rank [01]")]
    public async Task A_run_that_diverges_fails_and_says_where(string options, string where)
    {
        (int code, _, string[] errors) = await SkeinProcess.RunAsync(
        [
            "train", "digits", "--batch-size", "48", "--learning-rate", "1e30", "--max-steps", "40", "--run-dir", Run("diverged"),
            .. options.Split(' '),
        ]);
        Assert.Equal(1, code);
        string expected =
            $"training diverged: the loss is -?(NaN|Infinity) in step [0-9]+ {where}; .*--learning-rate below 1E\\+30.*--allow-non-finite";
        Assert.Contains(errors, line => Regex.IsMatch(line, expected));
        string said = errors.First(line => Regex.IsMatch(line, expected));
        Finding found = Assert.Single(Diagnosis.Of(Run("diverged")));
        Assert.Equal("non-finite-loss", found.Cause);
        Assert.Contains($" in step {found.SinceStep} ", said, StringComparison.Ordinal);
        if (found.Rank is { } rank) Assert.Contains($"on rank {rank};", said, StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_run_that_may_diverge_ends_well_with_null_for_what_is_no_number()
    {
        (int code, string[] output, string[] errors) = await runs.RunAsync(
            "train", "digits", "--learning-rate", "1e30", "--max-steps", "20", "--allow-non-finite", "--json", "--run-dir", Run("allowed"));
        Assert.True(code == 0, string.Join('\n', errors));
        JsonElement summary = TrainingResult.Parse(output[^1]);
        Assert.Equal(JsonValueKind.Null, summary.GetProperty("test_loss").ValueKind);
        Assert.Equal(JsonValueKind.Null, summary.GetProperty("loss_history")[19].ValueKind);
        Assert.Equal(JsonValueKind.Number, summary.GetProperty("loss_history")[0].ValueKind);
        foreach (string file in (string[])["summary.json", "metrics.jsonl"])
        {
            Assert.DoesNotContain("NaN", await File.ReadAllTextAsync(Path.Combine(Run("allowed"), file)), StringComparison.Ordinal);
        }
    }

    [Theory]
    [InlineData("train digits --workers 2", "--workers")]
    [InlineData("bench allreduce -n 2", "-n")]
    public async Task A_number_of_workers_that_the_launcher_has_not_started_is_refused(string arguments, string option)
    {
        await using SkeinProcess rank = SkeinProcess.Start([("RANK", "0"), ("WORLD_SIZE", "1")], arguments.Split(' '));
        Assert.Equal(2, await rank.ExitAsync());
        MessageAssert.Names($"skein: {option} is 2…rank 0 of 1…2 ranks", Assert.Single(rank.Errors));
    }

    private string Run(string name) => Path.Combine(directory, name);
}
