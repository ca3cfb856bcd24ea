using System.Text.Json;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary><c>skein diagnose</c> and <c>skein recorder</c>, over runs that are made up.</summary>
public sealed class DiagnoseCommandTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-diagnose-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    public async Task A_finding_ends_with_3_and_has_all_its_fields()
    {
        new MadeUpRecorder(0, 2).Recv(1, 2).Write(directory, 10);
        new MadeUpRecorder(1, 2).Write(directory, 10);
        (int code, string[] lines, _) = await InProcess.RunAsync("diagnose", directory, "--json");
        Assert.Equal(3, code);
        using var result = JsonDocument.Parse(lines[^1]);
        JsonElement found = Assert.Single(result.RootElement.GetProperty("findings").EnumerateArray());
        Assert.Superset(
            new HashSet<string> { "cause", "rank", "phase", "since_step", "cost_seconds", "expected_gain", "evidence", "remedy" },
            found.EnumerateObject().Select(static field => field.Name).ToHashSet());
        Assert.Equal(("missing-message", 8), (found.GetProperty("cause").GetString(), found.GetProperty("cost_seconds").GetDouble()));
        (_, lines, _) = await InProcess.RunAsync("recorder", directory);
        Assert.Contains("  Recv from rank 1 (float32 × 10, tag 7) at Program.cs:1: running", lines);
    }

    [Fact]
    public async Task The_JSON_of_a_large_run_has_every_recorded_call()
    {
        const int Ranks = 65, Calls = 2048;
        var first = new MadeUpRecorder(0, Ranks);
        for (int call = 0; call < Calls; call++) first.AllReduce(1, 2);
        first.Write(directory, 10);
        for (int rank = 1; rank < Ranks; rank++) new MadeUpRecorder(rank, Ranks).Write(directory, 10);

        (_, string[] lines, _) = await InProcess.RunAsync("recorder", directory, "--json");

        Assert.Equal(Calls, JsonElement.Parse(lines[^1]).GetProperty("ranks")[0].GetProperty("entries").GetArrayLength());
    }

    [Theory]
    [InlineData(null, "it is running")]
    [InlineData("lost-host", "it was alive while the others waited")]
    public async Task Only_a_late_rank_that_still_runs_is_said_to_be_running(string? host, string expected)
    {
        new MadeUpRecorder(0, 2).AllReduce(2).Write(directory, 60);
        new MadeUpRecorder(1, 2) { Host = host ?? Environment.MachineName }.Write(directory, 60);

        (_, string[] lines, _) = await InProcess.RunAsync("diagnose", directory, "--json");

        Assert.Contains(expected, lines[^1], StringComparison.Ordinal);
    }

    [Fact]
    public async Task A_recorder_that_is_cut_is_named()
    {
        for (int rank = 0; rank < 2; rank++) new MadeUpRecorder(rank, 2).Write(directory, 10);
        using (FileStream file = File.OpenWrite(Path.Combine(directory, "rank-1.recorder"))) file.SetLength(40_000);
        (int code, string[] lines, string[] errors) = await InProcess.RunAsync("diagnose", directory);
        Assert.Equal(0, code);
        Assert.StartsWith("inconclusive", Assert.Single(lines), StringComparison.Ordinal);
        Assert.Contains("rank-1.recorder is truncated after 40000 of", errors[0], StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(60, 0, null)]
    [InlineData(0, 0, "no rank recorded their norms")]
    [InlineData(9, 0, "that takes 10 measurements")]
    [InlineData(60, 1, "no two ranks hold the same part")]
    public async Task A_run_whose_gradients_cannot_be_compared_says_so_and_stays_healthy(int measured, int secondPart, string? reason)
    {
        await File.WriteAllLinesAsync(Path.Combine(directory, "metrics.jsonl"), FormatSteps(0));
        await File.WriteAllLinesAsync(Path.Combine(directory, "rank-1.metrics.jsonl"), FormatSteps(secondPart));

        (int code, string[] lines, _) = await InProcess.RunAsync("diagnose", directory);
        (_, string[] json, _) = await InProcess.RunAsync("diagnose", directory, "--json");

        JsonElement result = JsonElement.Parse(json[^1]);
        Assert.Equal((0, "healthy"), (code, result.GetProperty("verdict").GetString()));
        Assert.Equal(lines[1..], result.GetProperty("skipped_checks").EnumerateArray().Select(static check => check.ToString()));
        Assert.Contains(reason ?? "no problems found", lines[^1], StringComparison.Ordinal);

        IEnumerable<string> FormatSteps(int part) => Enumerable.Range(1, 60).Select(step =>
        {
            string gradient = step <= measured ? $""","own_gradient_norm":1,"own_gradient_loss":1,"model_part":{part}""" : "";
            return $$"""{"step":{{step}},"loss":1,"own_samples":8,"step_seconds":1{{gradient}}}""";
        });
    }

    [Theory]
    [InlineData(null)]
    [InlineData("[1]\n{\"step\":\"one\"}\n<html>")]
    public async Task A_folder_that_is_empty_or_foreign_is_no_run(string? metrics)
    {
        if (metrics is not null) await File.WriteAllTextAsync(Path.Combine(directory, "metrics.jsonl"), metrics);
        (int code, _, string[] errors) = await InProcess.RunAsync("diagnose", directory);
        Assert.Equal(ExitCodes.Failed, code);
        MessageAssert.Names($"skein: {directory} …rank-N.recorder…metrics.jsonl", Assert.Single(errors));
    }
}
