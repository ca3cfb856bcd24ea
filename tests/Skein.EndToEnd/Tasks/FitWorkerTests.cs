using System.Text.Json;
using Skein.Core.Runs;
using Skein.Jobs;
using Skein.TestKit;
using SkiaSharp;

namespace Skein.EndToEnd;

/// <summary>Jobs in which only some of the workers fit a model.</summary>
[Trait("Part", "tasks")]
public sealed class FitWorkerTests(TrainingRuns runs) : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-fit-workers-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(52_000, 1, "--target y --max-steps 8", Traits = ["Duration", "Long"])]
    [InlineData(52_000, 2, "--target y --max-steps 8")]
    [InlineData(600, 1, "--target y --epochs 3 --metric auc")]
    [InlineData(600, 2, "--task anomaly --max-steps 8", Traits = ["Duration", "Long"])]
    public async Task A_team_trains_the_network_of_a_job_of_its_size_and_all_workers_score_it(int rows, int team, string options)
    {
        string[] job = [WriteTable(rows), .. options.Split(' ')];

        JsonElement expected = await runs.AgainAsync([.. job, "--workers", $"{team}"]);
        JsonElement placed = await runs.AgainAsync([.. job, "--workers", "3", "--fit-workers", $"{team}"]);

        Assert.Equal(ReadChecksum(expected), ReadChecksum(placed));
        Assert.Equal(ReadMetrics(expected), ReadMetrics(placed), static (a, b) => Math.Abs(a - b) < 1e-5);
        Assert.Equal((3, team), (placed.GetProperty("workers").GetInt32(), placed.GetProperty("fit_workers").GetInt32()));
        JsonProperty[] phases = [.. placed.GetProperty("phase_seconds").EnumerateObject()];
        Assert.Equal(["start", "prepare", "fit", "score", "save"], phases.Select(static phase => phase.Name));
        Assert.InRange(placed.GetProperty("wall_seconds").GetDouble(), 0, phases[2].Value.GetDouble() + 0.001);
    }

    [Theory]
    [InlineData(1, "digits")]
    [InlineData(2, "language-model --text {text} --context 8")]
    [InlineData(2, "{texts} --target topic --model {bert} --lora 2")]
    [InlineData(1, "{texts} --model {gpt2}")]
    [InlineData(2, "{images}")]
    [InlineData(1, "{divided-images} --image-size 112 --validation-split 0.01")]
    [InlineData(1, "{table} --target y --lora 2")]
    [Trait("Duration", "Long")]
    public async Task A_team_trains_any_network_like_a_job_of_its_size(int team, string options)
    {
        string[] job = [.. Expand(options), "--batch-size", "6", "--max-steps", "3"];

        JsonElement expected = await runs.AgainAsync([.. job, "--workers", $"{team}"]);
        JsonElement placed = await runs.AgainAsync([.. job, "--workers", "3", "--fit-workers", $"{team}"]);

        Assert.Equal((team, ReadChecksum(expected)), (placed.GetProperty("fit_workers").GetInt32(), ReadChecksum(placed)));
        Assert.Equal(expected.GetProperty("test_loss").GetDouble(), placed.GetProperty("test_loss").GetDouble(), 1e-5);
    }

    [Theory]
    [InlineData("--strategy ddp")]
    [InlineData("--strategy sharded --zero 1", Traits = ["Duration", "Long"])]
    [InlineData("--strategy sharded --zero 2", Traits = ["Duration", "Long"])]
    [InlineData("--strategy sharded --zero 3", Traits = ["Duration", "Long"])]
    [InlineData("--strategy pipeline", Traits = ["Duration", "Long"])]
    [InlineData("--strategy local-sgd", Traits = ["Duration", "Long"])]
    public async Task Workers_that_score_shares_with_BERT_report_what_one_process_measures_of_the_saved_model(string strategy)
    {
        string[] job = Expand($"{{texts}} --test-data {{texts}} --target topic --model {{bert}} --max-steps 3 {strategy}");

        JsonElement trained = await runs.AgainAsync([.. job, "--workers", "2", "--run-dir", Run]);

        string[] output = await runs.CommandAsync("evaluate", Run, job[0], "--json");
        JsonElement alone = JsonElement.Parse(output[^1]).GetProperty("metrics");
        Assert.All(
            trained.GetProperty("test_metrics").EnumerateObject(),
            metric => Assert.Equal(alone.GetProperty(metric.Name).GetDouble(), metric.Value.GetDouble(), 1e-3));
        // With this option, the trainer measures the loss instead.
        JsonElement evaluated = await runs.AgainAsync([.. job, "--workers", "2", "--allow-non-finite"]);
        Assert.Equal(evaluated.GetProperty("test_loss").GetDouble(), trained.GetProperty("test_loss").GetDouble(), 1e-5);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_run_that_began_without_a_choice_resumes_on_all_hosts_and_says_that_they_wait()
    {
        string[] job = ["digits", "--checkpoint-every", "2"];
        await runs.AgainAsync([.. job, "--workers", "2", "--max-steps", "2", "--run-dir", Run]);

        TrainSummary summary = await TrainOnSlowLinkAsync([.. job, "--max-steps", "80", "--resume"]);

        Assert.Equal(2, summary.FitWorkers);
        Assert.Contains("waited for", Assert.Single(summary.Notices, static notice => notice.Code == "communication-bound").Text);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Hosts_with_a_given_strategy_all_fit_and_say_once_that_one_would_do()
    {
        string[] job = ["digits", "--strategy", "ddp", "--max-steps", "100"];

        TrainSummary summary = await TrainOnSlowLinkAsync(job);

        Assert.Equal(2, summary.FitWorkers);
        Notice note = Assert.Single(summary.Notices, static notice => notice.Code == "communication-bound");
        Assert.StartsWith("1 machine would train faster than these 2", note.Text);
        Assert.Equal(ReadChecksum(await runs.AgainAsync([.. job, "--workers", "2"])), summary.ParameterChecksum);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Trials_side_by_side_choose_the_recommender_of_one_worker()
    {
        var random = new Random(1);
        string data = Path.Combine(folder, "clicks.csv");
        IEnumerable<string> clicks = Enumerable.Range(0, 6000).Select(row => $"u{row % 500},i{(row % 5 * 20) + random.Next(30)}");
        File.WriteAllLines(data, clicks.Prepend("u,i"));
        string[] job = [data, "--user-column", "u", "--item-column", "i", "--factors", "8"];

        string expected = ReadChecksum(await runs.AgainAsync(job));

        Assert.Equal(expected, ReadChecksum(await runs.AgainAsync([.. job, "--workers", "3", "--fit-workers", "1"])));
        Assert.Equal(expected, ReadChecksum(await runs.AgainAsync([.. job, "--workers", "4", "--fit-workers", "2"])));
    }

    [Theory]
    [InlineData("{table} --target y --max-steps 30")]
    [InlineData("{table} --target y --model trees --trees 10", Traits = ["Duration", "Long"])]
    [InlineData("digits --max-steps 5", Traits = ["Duration", "Long"])]
    [InlineData("{texts} --target topic --model {bert} --batch-size 4 --max-steps 5", Traits = ["Duration", "Long"])]
    public async Task Hosts_with_a_slow_link_fit_on_one_say_so_and_record_it(string options)
    {
        string[] job = Expand(options);

        TrainSummary summary = await TrainOnSlowLinkAsync(job);

        Assert.Equal(1, summary.FitWorkers);
        Assert.Contains("1 machine would", Assert.Single(summary.Notices, static notice => notice.Code == "communication-bound").Text);
        Assert.Equal(ReadChecksum(await runs.AgainAsync(job)), summary.ParameterChecksum);
        JsonElement repeated = await runs.AgainAsync("--config", Path.Combine(Run, "job.json"), "--workers", "2");
        Assert.Equal((1, summary.ParameterChecksum), (repeated.GetProperty("fit_workers").GetInt32(), ReadChecksum(repeated)));
    }

    [Fact]
    [Trait("Platform", "Linux")]
    public async Task SIGTERM_on_a_waiting_worker_saves_the_fit_and_the_run_resumes()
    {
        string[] job = ["train", WriteTable(600), "--target", "y", "--epochs", "100000", "--sparsity", "0.1", "--run-dir", Run];
        await using var process = SkeinProcess.Start([.. job, "--workers", "2", "--fit-workers", "1", "--verbose"]);
        await process.WaitForLinesAsync(1, static line => line.StartsWith("epoch ", StringComparison.Ordinal));

        SkeinProcess.Signal(process.Worker(1), SkeinProcess.Terminate);

        Assert.Equal(75, await process.ExitAsync());
        long saved = Directory.GetDirectories(Path.Combine(Run, "checkpoints"), "step-*").Max(static path => long.Parse(path[^8..]));
        JsonElement resumed = await runs.AgainAsync([.. job[1..], "--resume", "--max-steps", $"{saved + 1}"]);
        Assert.Equal(saved, resumed.GetProperty("resumed_from_step").GetInt64());
    }

    [Fact]
    public async Task Workers_that_only_wait_record_no_steps_for_a_diagnosis_to_compare()
    {
        string[] options = ["--model", "trees", "--trees", "5", "--workers", "2", "--fit-workers", "1", "--run-dir", Run];

        await runs.AgainAsync([WriteTable(600), "--target", "y", .. options]);

        Assert.Equal(5, RunReader.ReadSteps(Path.Combine(Run, RunFiles.Metrics)).Count);
        Assert.Empty(RunReader.ReadSteps(Path.Combine(Run, RunFiles.RankMetrics(1))));
    }

    [Fact]
    public async Task A_refused_fold_is_named_and_leaves_the_previous_model()
    {
        string[] job = [WriteTable(600), "--target", "b", "--max-steps", "8", "--run-dir", Run];
        await runs.AgainAsync(job);
        string weights = Path.Combine(Run, "model", "model.safetensors");
        byte[] before = File.ReadAllBytes(weights);

        var refused = await SkeinProcess.RunAsync(["train", .. job, "--folds", "2", "--workers", "2", "--learning-rate", "1e30"]);

        Assert.Equal(before, File.ReadAllBytes(weights));
        Assert.Equal(2, refused.ExitCode);
        Assert.Contains(refused.Errors, static line => line.StartsWith("skein: the loss of fold 1 is NaN", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("", 768, 2)]
    [InlineData("--batch-size 32", 32, 1)]
    public async Task The_learning_rate_grows_with_the_root_of_the_batch_that_is_used(string options, int batch, double growth)
    {
        string[] more = options.Split(' ', StringSplitOptions.RemoveEmptyEntries);

        await runs.AgainAsync([WriteTable(52_000), "--target", "y", "--max-steps", "1", "--run-dir", Run, .. more]);

        var configuration = JsonElement.Parse(File.ReadAllText(Path.Combine(Run, "config.json")));
        Assert.Equal(batch, configuration.GetProperty("batch_size").GetInt32());
        Assert.Equal(0.006 * Math.Sqrt(growth), configuration.GetProperty("learning_rate").GetDouble(), 1e-9);
    }

    [Theory]
    [InlineData("--fit-workers 0", "--fit-workers is '0'")]
    [InlineData("--fit-workers 1 --workers 2 --local-data", "--local-data keeps the rows")]
    [InlineData("--fit-workers 1 --workers 2 --compression int8", "--compression makes")]
    [InlineData("--fit-workers 1 --workers 2 --strategy sharded", "--fit-workers does not work")]
    public async Task A_team_that_the_job_cannot_have_is_refused(string options, string reason)
    {
        var refused = await runs.RunAsync(["train", WriteTable(50), "--target", "y", .. options.Split(' '), "--run-dir", Run]);

        Assert.Equal(2, refused.ExitCode);
        Assert.Contains(reason, refused.Errors[^1]);
        Assert.False(Directory.Exists(Run));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task The_plan_for_a_slow_link_fits_on_one_of_any_number_of_machines()
    {
        string[] plan = ["plan", WriteTable(600), "--target", "y", "--model", "trees", "--trees", "5", "--bandwidth", "10kbit", "--json"];

        JsonElement machines = JsonElement.Parse((await runs.CommandAsync(plan))[^1]).GetProperty("machines");

        JsonElement[] plans = [.. machines.GetProperty("plans").EnumerateArray()];
        Assert.Equal([1, 2, 4, 8], plans.Select(static one => one.GetProperty("machines").GetInt32()));
        Assert.All(plans, static one => Assert.Equal(1, one.GetProperty("fit_workers").GetInt32()));
    }

    private static string ReadChecksum(JsonElement result) => result.GetProperty("parameter_checksum").GetString()!;

    private static double[] ReadMetrics(JsonElement result) =>
        [.. result.GetProperty("test_metrics").EnumerateObject().Select(static metric => metric.Value.GetDouble())];

    private async Task<TrainSummary> TrainOnSlowLinkAsync(string[] job)
    {
        int port = LoopbackPorts.Free();
        await using SkeinProcess first = StartNode(0, port, job), second = StartNode(1, port, job);
        Assert.Equal((0, 0), (await first.ExitAsync(), await second.ExitAsync()));
        return TrainSummary.Read(Run)!;
    }

    // The link is so slow that no load on this machine makes a second worker pay.
    private SkeinProcess StartNode(int node, int port, string[] job) => SkeinProcess.Start(
        [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1))],
        [
            "launch", "-n", "1", "--nodes", "2", "--node-rank", $"{node}", "--rendezvous", $"127.0.0.1:{port}", "--run-dir", Run,
            "--emulate-bandwidth", "4Mbit", "--emulate-latency", "5ms", "--", .. SkeinProcess.Command, "train", .. job,
        ]);

    private string[] Expand(string options) => Array.ConvertAll(options.Split(' '), word => word switch
    {
        "{table}" => WriteTable(600),
        "{text}" => runs.Text,
        "{texts}" => WriteTexts(),
        "{images}" => WriteImages(60),
        "{divided-images}" => WriteImages(2000),
        "{bert}" or "{gpt2}" => Repository.PathOf($"tests/Skein.Workloads.Tests/Pretrained/fixtures/{word[1..^1]}"),
        _ => word,
    });

    private string WriteTexts()
    {
        string[] words = ["the", "fox", "is", "late", "in", "rain"], topics = ["card", "tea"];
        var rows = from a in words from b in words from topic in topics select $"{topic} {a} {topic} {b} {topic},{topic}";
        string path = Path.Combine(folder, "texts.csv");
        File.WriteAllLines(path, rows.Prepend("text,topic"));
        return path;
    }

    private string WriteImages(int count)
    {
        var random = new Random(1);
        string root = Path.Combine(folder, "images");
        for (int image = 0; image < count; image++)
        {
            using var bitmap = new SKBitmap(8, 8);
            bitmap.Pixels = [.. Enumerable.Range(0, 64).Select(_ => new SKColor((byte)random.Next(100 + (image % 2 * 150)), 40, 90))];
            using SKData png = bitmap.Encode(SKEncodedImageFormat.Png, 100);
            string label = Directory.CreateDirectory(Path.Combine(root, image % 2 == 0 ? "dark" : "red")).FullName;
            File.WriteAllBytes(Path.Combine(label, $"{image}.png"), png.ToArray());
        }

        return root;
    }

    private string WriteTable(int rows)
    {
        var random = new Random(1);
        string path = Path.Combine(folder, "table.csv");
        IEnumerable<string> lines = Enumerable.Range(0, rows).Select(static row => row % 2)
            .Select(y => FormattableString.Invariant($"{y + (2 * random.NextDouble()):F5},{random.NextDouble():F5},{y}"));
        File.WriteAllLines(path, lines.Prepend("a,b,y"));
        return path;
    }
}
