using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>Networks on a table that is large enough for workers to divide, and sorted by its target.</summary>
[Trait("Part", "tasks")]
public sealed class DividedTableRunTests(TrainingRuns runs) : IDisposable
{
    private const int Rows = 52_000;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-").FullName;
    private bool hasLargeFile;

    private string Table => field ??= Write();

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Sharded_run_resumes_on_other_workers_with_the_losses_and_scores_of_one()
    {
        string[] run = ["--run-dir", Path.Combine(folder, "run"), "--checkpoint-every", "10"];
        JsonElement alone = await TrainAsync("--max-steps 20");
        await TrainAsync("--max-steps 10 --workers 2 --strategy sharded", run);
        JsonElement resumed = await TrainAsync("--max-steps 20 --workers 3 --strategy sharded --resume", run);

        TrainingResult.AssertSameLosses(alone.Losses()[^10..], resumed.Losses()[^10..]);
        Assert.Equal(Auc(alone), Auc(resumed), 1e-4);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_mesh_divides_the_rows_with_the_losses_and_scores_of_one_worker()
    {
        string[] job = [Table, .. "--target y --model mlp --optimizer sgd --max-steps 10 --evaluate-every 5 --strategy mesh".Split(' ')];
        JsonElement alone = await runs.AgainAsync([.. job, "--mesh", "dp=1"]);
        JsonElement mesh = await runs.AgainAsync([.. job, "--mesh", "dp=2,pp=2", "--workers", "4"]);

        Assert.DoesNotContain("undivided-rows", $"{mesh}", StringComparison.Ordinal);
        TrainingResult.AssertSameLosses(alone.Losses(), mesh.Losses());
        Assert.Equal(alone.GetProperty("test_loss").GetDouble(), mesh.GetProperty("test_loss").GetDouble(), 1e-4);
        Assert.Equal(Auc(alone), Auc(mesh), 1e-4);
    }

    [Theory]
    [InlineData(2)]
    [InlineData(4)]
    [Trait("Duration", "Long")]
    public async Task Folds_apart_in_teams_or_together_score_every_row_as_one_worker_does(int workers)
    {
        JsonElement alone = await TrainAsync("--max-steps 10 --folds 2");
        JsonElement two = await TrainAsync($"--max-steps 10 --folds 2 --workers {workers}");

        Assert.Equal(Rows, two.GetProperty("validation").GetProperty("rows").GetInt32());
        Assert.Equal(Auc(alone), Auc(two), 1e-4);
    }

    [Theory]
    [InlineData("local-sgd")]
    [InlineData("gossip")]
    [InlineData("ddp --backup-workers 1")]
    [Trait("Duration", "Long")]
    public async Task Lossy_strategies_learn_a_sorted_table_that_they_divide(string strategy)
    {
        JsonElement result = await TrainAsync($"--max-steps 60 --workers 2 --strategy {strategy}");

        // The best possible is 0.875.
        Assert.InRange(Auc(result), 0.85, 0.89);
        Assert.DoesNotContain("undivided-rows", $"{result}", StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false, Traits = ["Duration", "Long"])]
    public async Task Launched_workers_of_synchronous_servers_divide_only_large_files_with_the_losses_of_one(bool isLarge)
    {
        const string Options = "--max-steps 10 --optimizer sgd --learning-rate 0.1 --weight-decay 0";
        hasLargeFile = isLarge;
        JsonElement alone = await TrainAsync(Options);
        JsonElement launched = await LaunchAsync("--servers 1", $"--strategy parameter-server {Options}");

        Assert.Equal(!isLarge, $"{launched}".Contains("undivided-rows", StringComparison.Ordinal));
        TrainingResult.AssertSameLosses(alone.Losses(), launched.Losses());
        Assert.Equal(Auc(alone), Auc(launched), 1e-4);
    }

    [Theory]
    [InlineData("--servers 1 --consistency async", "parameter-server", true)]
    [InlineData("--nodes 1", "gossip --gossip push", true)]
    [InlineData("--tolerate-losses", "gossip --gossip push", false)]
    [Trait("Duration", "Long")]
    public async Task Launched_asynchronous_workers_learn_a_sorted_table(string launch, string strategy, bool isDivided)
    {
        hasLargeFile = true;
        JsonElement result = await LaunchAsync(launch, $"--max-steps 60 --optimizer sgd --learning-rate 0.1 --strategy {strategy}");

        Assert.InRange(Auc(result), 0.85, 0.89);
        Assert.Equal(!isDivided, $"{result}".Contains("undivided-rows", StringComparison.Ordinal));
    }

    private async Task<JsonElement> LaunchAsync(string launch, string options)
    {
        (int exitCode, string[] output, string[] errors) = await SkeinProcess.RunAsync(
        [
            "launch", "-n", "2", .. launch.Split(' '), "--", .. SkeinProcess.Command, "train", Table,
            "--run-dir", Path.Combine(folder, "run"), .. $"--target y --model linear --json {options}".Split(' '),
        ]);

        Assert.True(exitCode == 0, string.Join('\n', errors));
        return TrainingResult.Parse(output[^1][output[^1].IndexOf('{', StringComparison.Ordinal)..]);
    }

    private static double Auc(JsonElement result) => result.GetProperty("test_metrics").GetProperty("auc").GetDouble();

    private Task<JsonElement> TrainAsync(string options, params string[] more) =>
        runs.AgainAsync([Table, "--target", "y", "--model", "linear", .. options.Split(' '), .. more]);

    private string Write()
    {
        (var random, string path) = (new Random(1), Path.Combine(folder, "sorted.csv"));
        // A constant column is no feature.
        string padding = hasLargeFile ? $",{new string('x', 130)}" : "";
        File.WriteAllLines(path, Enumerable.Range(0, Rows).Select(static row => 2 * row / Rows)
            .Select(y => FormattableString.Invariant($"{y + (2 * random.NextDouble())},{random.NextDouble()},{y}{padding}"))
            .Prepend(hasLargeFile ? "a,b,y,padding" : "a,b,y"));
        return path;
    }
}
