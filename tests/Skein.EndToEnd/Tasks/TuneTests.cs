using System.Text.Json;
using Skein.Jobs;
using Skein.Jobs.Tuning;
using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary><c>skein tune</c> with its trials as real processes.</summary>
[Trait("Part", "tasks")]
public sealed class TuneTests : IDisposable
{
    private static readonly TimeSpan Limit = TimeSpan.FromMinutes(2);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-tune-").FullName;

    private string Study => Path.Combine(folder, "study");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Workers", "Cold")]
    public async Task A_killed_tuner_leaves_no_trial_running_and_resumes_without_repeating_finished_ones()
    {
        // The second trial never ends by itself.
        string[] tune =
            ["tune", "--space", "epochs=choice(1,10000000)", "--sampler", "grid", "--scheduler", "none", "--run-dir", Study, "--resume"];
        await using (var killed = SkeinProcess.Start(tune))
        {
            await killed.WaitForLinesAsync(1, static line => line.StartsWith("trial 1 started", StringComparison.Ordinal));
            (int code, _, string[] errors) = await SkeinProcess.RunAsync(tune);
            Assert.Contains("in use by another tuner", Assert.Single(errors), StringComparison.Ordinal);
            Assert.Equal(2, code);
            await TrainingResult.FirstStepAsync(Path.Combine(Study, "trial-1"));
            killed.Signal(SkeinProcess.Kill);
            await killed.NothingLeftAsync(Limit);
        }

        await using var resumed = SkeinProcess.Start(tune);
        await resumed.WaitForLinesAsync(1, static line => line.StartsWith("trial 1 started", StringComparison.Ordinal));
        resumed.Signal(SkeinProcess.Interrupt);
        Assert.Equal(130, await resumed.ExitAsync());
        await resumed.NothingLeftAsync(Limit);
        MessageAssert.Names($"Continue with: …tune --space …--run-dir …{Study}…--resume", resumed.Errors[^1]);
        Assert.DoesNotContain(resumed.Errors, static line => line.StartsWith("trial 0", StringComparison.Ordinal));
        Assert.Equal(["completed", "running", "running"], File.ReadLines(Path.Combine(Study, "study.jsonl")).Skip(2)
            .Select(static line => TrainingResult.Parse(line).GetProperty("state").GetString()));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    [Trait("Workers", "Cold")]
    public async Task A_local_trial_outlasts_signals_and_a_full_disk()
    {
        const string Faults = """
            mkdir "$0/killed" 2>/dev/null && kill -KILL $$
            mkdir "$0/terminated" 2>/dev/null && kill -TERM $$
            mkdir "$0/full" 2>/dev/null && echo 'skein: No space left on device [skein Warning Environment 23]' >&2 && exit 1
            exec dotnet "$@"
            """;
        var tuner = new JobTuner { Runner = new() { Command = ["sh", "-c", Faults, folder, SkeinProcess.Program] }, FirstPause = default };
        StudyResult result = await (tuner with { SkipDefaults = true }).RunAsync(
            new(SearchSpace.Parse("max-steps=choice(3)")), new JobSpec { RunDirectory = Study }, TestContext.Current.CancellationToken);

        Assert.Equal((TrialState.Completed, 3), (Assert.Single(result.Trials).State, result.Steps));
        Assert.True(Directory.Exists(Path.Combine(folder, "full")));
    }

    [Fact]
    public async Task A_leak_in_the_data_is_reported_once()
    {
        string data = Path.Combine(folder, "data.csv");
        File.WriteAllLines(data, ["x,leak,y", .. Enumerable.Range(0, 300).Select(row => $"{Math.Sin(row)},{row % 2},{row % 2}")]);

        (int code, _, string[] errors) = await SkeinProcess.RunAsync(
            "tune", data, "--target", "y", "--model", "trees", "--space", "trees=choice(2,3)", "--sampler", "grid", "--scheduler", "none",
            "--skip-defaults", "--run-dir", Study);

        Assert.Equal(0, code);
        Assert.Single(errors, static line => line.EndsWith("--ignore leak", StringComparison.Ordinal));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_promoted_trial_of_two_ranks_equals_an_uninterrupted_run()
    {
        await using var tuner = SkeinProcess.Start(
            "tune", "digits", "--space", "learning-rate=log(0.01,0.1)", "--trials", "1", "--rungs", "2", "--workers", "2", "--epochs", "1",
            "--lr-schedule", "cosine", "--skip-defaults", "--run-dir", Study, "--json");
        JsonElement best = (await TrainingResult.OfAsync(tuner)).GetProperty("best");

        JsonElement promoted = TrainingResult.Parse(File.ReadAllText(Path.Combine(best.RunDirectory(), "summary.json")));
        JsonElement whole = await TrainingResult.RunAsync(
            "--config", Path.Combine(best.RunDirectory(), "job.json"), "--run-dir", Path.Combine(folder, "whole"));
        Assert.Equal((9, 27), (promoted.GetProperty("resumed_from_step").GetInt32(), best.GetProperty("steps").GetInt32()));
        Assert.Equal(whole.Checksum(), promoted.Checksum());
    }
}
