using System.Text.Json.Nodes;
using Skein.Cli.Tests.Faults;
using Skein.Export;

namespace Skein.Cli.Tests.Splitting;

/// <summary>
/// A run that began under other defaults resumes with its own rows and features. Each test starts a run with an option, and removes that
/// option from the run's decisions. A checkpoint refuses other training rows, so only a job that reads the decisions can continue.
/// </summary>
[Trait("Tier", "Full")]
public sealed class StoredDecisionTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-decisions-").FullName;

    public static TheoryData<string> Tasks =>
    [
        "TableNetworkTask", "TreeTask", "AutoTask", "AnomalyTask", "ForecastTask", "RecommendTask", "ImageClassificationTask",
        "DetectionTask", "SegmentationTask", "TextClassificationTask", "LanguageModelTask", "LanguageFineTuningTask",
    ];

    private string Run => Path.Combine(folder, "run");

    private string Stored => Path.Combine(Run, "checkpoints", "decisions.json");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [MemberData(nameof(Tasks))]
    public async Task A_task_keeps_its_held_out_rows_on_other_workers(string task)
    {
        TaskSample sample = TaskSamples.All[task];
        JobSpec job = sample.Job with { Workload = sample.Write(folder), Resolved = sample.ShortRecipe, RunDirectory = Run };
        job = job with { MaxSteps = 2, CheckpointEvery = 2 };
        TrainSummary first = await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37 });
        PassAsDefault(Stored, "--validation-split");

        TrainSummary resumed = await ThreadCluster.TrainAsync(job with { MaxSteps = 3, Resume = true }, workers: 2);

        Assert.Equal((2, first.TestRows), (resumed.ResumedFromStep, resumed.TestRows));
    }

    [Theory]
    [MemberData(nameof(Tasks))]
    [InlineData("PretrainingTask")]
    public async Task A_task_that_would_hold_out_other_rows_is_refused(string task)
    {
        TaskSample sample = TaskSamples.All[task];
        JobSpec job = sample.Job with { Workload = sample.Write(folder), Resolved = sample.ShortRecipe, RunDirectory = Run };
        job = job with { MaxSteps = 2, CheckpointEvery = 2 };
        await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37 });
        File.Delete(Stored);

        string refusal = await ReadRefusalAsync(job with { MaxSteps = 3, Resume = true });

        Assert.Matches("other preprocessing|data changed", refusal);
    }

    [Theory]
    [InlineData("ImageClassificationTask", 12)]
    [InlineData("DetectionTask", 64)]
    [InlineData("SegmentationTask", 24)]
    public async Task Images_keep_their_size_and_pixel_range_on_other_workers(string task, int side)
    {
        TaskSample sample = TaskSamples.All[task];
        JobSpec job = sample.Job with { Workload = sample.Write(folder), RunDirectory = Run, ImageSize = null, CheckpointEvery = 2 };
        await NewTaskTests.TrainAsync(job with { MaxSteps = 2, ImageSize = side, PixelRange = "0:200" });
        PassAsDefault(Stored, "--image-size");
        PassAsDefault(Stored, "--pixel-range");

        TrainSummary resumed = await ThreadCluster.TrainAsync(job with { MaxSteps = 3, Resume = true }, workers: 2);

        JsonNode input = JsonNode.Parse(File.ReadAllText(Path.Combine(Run, "model", "model.json")))!["preprocessing"]!;
        Assert.Equal((2, side, "0:200 8-bit"), (resumed.ResumedFromStep, (int)input["width"]!, (string)input["pixel_range"]!));
    }

    [Theory]
    [InlineData("--group-column", "shop")]
    [InlineData("--time-column", "day")]
    [InlineData("--column", "size:category")]
    [InlineData("--ignore", "price")]
    [InlineData("--decimal", ",")]
    [InlineData("--date-order", "dmy")]
    [InlineData("--missing", "7")]
    [InlineData("--window", "3")]
    public async Task A_table_resumes_to_the_model_of_its_own_split_and_reading(string option, string value)
    {
        // The scored fit of a refit is stored under its options, which this test changes.
        JobSpec job = CreateJob(hasAmbiguousDates: option == "--date-order") with { Resolved = "extended-refit=False" };
        TrainSummary whole = await NewTaskTests.TrainAsync(job.With(option, value) with { RunDirectory = Path.Combine(folder, "whole") });
        await NewTaskTests.TrainAsync(job.With(option, value) with { PauseAt = 0.5 });
        PassAsDefault(Stored, option);

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.Equal((3, whole.ParameterChecksum, whole.TestLoss), (resumed.ResumedFromStep, resumed.ParameterChecksum, resumed.TestLoss));
    }

    [Theory]
    [InlineData("--model mlp")]
    [InlineData("--weight-column size --test-data {folder}/rich.csv")]
    [InlineData("--skip-bad-rows true --target plan --group-column store")]
    [InlineData("--init-from {folder}/initial --group-column store")]
    [InlineData("--task anomaly --group-column plan --time-column day --window 3")]
    public async Task Units_keys_words_and_texts_resume_to_the_same_model_and_notices(string options)
    {
        JobSpec job = CreateJob() with { Workload = WriteRichTable(hasBadRow: options.Contains("--skip-bad-rows")), Model = null };
        if (options.Contains("--init-from")) await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "initial") });
        if (options.Contains("anomaly")) job = job with { Target = null };
        foreach (string[] pair in options.Split(' ').Chunk(2)) job = job.With(pair[0], pair[1].Replace("{folder}", folder));
        TrainSummary whole = await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37, RunDirectory = $"{Run}-whole" });
        await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37, PauseAt = 0.5 });
        PassAsDefault(Stored, "--validation-split");

        TrainSummary resumed = await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.Equal((3, whole.ParameterChecksum), (resumed.ResumedFromStep, resumed.ParameterChecksum));
        Assert.Empty(whole.Notices!.Where(static notice => notice.Code is "column-type" or "unused-column").Except(resumed.Notices!));
    }

    [Fact]
    public async Task Without_its_decisions_such_a_run_is_refused_and_a_usual_run_stores_them_again()
    {
        JobSpec job = CreateJob();
        await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37, PauseAt = 0.5 });
        File.Delete(Stored);

        Assert.Contains("other preprocessing", await ReadRefusalAsync(job with { Resume = true }));

        await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37, Resume = true });
        Assert.Equal(300, (int)JsonNode.Parse(File.ReadAllText(Stored))!["entries"]!["table"]!["split"]!["count"]!);
    }

    [Theory]
    [InlineData("seed")]
    [InlineData("cell")]
    [InlineData("column")]
    public async Task Other_rows_or_options_are_still_refused(string change)
    {
        JobSpec job = CreateJob();
        await NewTaskTests.TrainAsync(job with { ValidationSplit = 0.37, PauseAt = 0.5 });
        PassAsDefault(Stored, "--validation-split");
        string[] lines = File.ReadAllLines(job.Workload!);
        if (change == "cell") lines[^1] = "s0" + lines[^1][lines[^1].IndexOf(';')..];
        if (change == "column") lines = [.. lines.Select(static (line, row) => $"{line};{(row == 0 ? "more" : row % 7)}")];
        File.WriteAllLines(job.Workload!, lines);

        string refusal = await ReadRefusalAsync(job with { Resume = true, Seed = change == "seed" ? 1 : null });

        Assert.Matches("other preprocessing|does not fit|shape", refusal);
    }

    [Fact]
    public async Task A_newer_format_is_refused_and_a_damaged_file_is_replaced()
    {
        JobSpec job = CreateJob();
        await NewTaskTests.TrainAsync(job with { PauseAt = 0.5 });
        string content = File.ReadAllText(Stored);

        File.WriteAllText(Stored, content.Replace("\"version\":1", "\"version\":2"));
        Assert.Contains("has version 2 of the format 'skein-decisions'", await ReadRefusalAsync(job with { Resume = true }));

        File.WriteAllText(Stored, content[..100]);
        Assert.Equal(3, (await NewTaskTests.TrainAsync(job with { Resume = true })).ResumedFromStep);
        Assert.Equal(content, File.ReadAllText(Stored));
    }

    [Fact]
    public async Task An_elastic_job_with_a_checkpoint_directory_keeps_them_when_its_first_worker_is_lost()
    {
        JobSpec job = CreateJob() with { CheckpointDirectory = Path.Combine(folder, "saved"), MaxSteps = 12 };
        JobSpec wide = job with { ValidationSplit = 0.37 };
        TrainSummary whole = await NewTaskTests.TrainAsync(wide with { CheckpointDirectory = null, RunDirectory = $"{Run}-whole" });
        await NewTaskTests.TrainAsync(wide with { PauseAt = 0.25 });
        PassAsDefault(Path.Combine(folder, "saved", "decisions.json"), "--validation-split");

        await using (var cluster = new ThreadCluster(job with { Resume = true, Elastic = "1:3" }, workers: 3))
        {
            cluster.Stepped = (worker, step) =>
            {
                if (worker == 0 && step == 7) cluster.Kill(worker);
            };
            Assert.Equal([false, true, true], (await cluster.RunAsync()).Select(static end => end is null));
        }

        TrainSummary resumed = TrainSummary.Read(Run)!;
        Assert.Equal(whole.TestRows, resumed.TestRows);
        Assert.Equal(whole.TestLoss, resumed.TestLoss, 1e-5 * whole.TestLoss);
    }

    [Fact]
    public async Task The_file_goes_with_the_checkpoints_and_stays_out_of_the_model()
    {
        JobSpec job = CreateJob() with { CheckpointEvery = null };
        await using (var cluster = new ThreadCluster(job, workers: 1))
        {
            cluster.Stepped = (_, _) => cluster.Terminate();
            Assert.NotNull(Assert.Single(await cluster.RunAsync()));
        }

        Assert.True(File.Exists(Stored));

        await NewTaskTests.TrainAsync(job with { Resume = true });

        Assert.Equal([Path.Combine(Run, "decisions.json")], Directory.GetFiles(Run, "decisions.json", SearchOption.AllDirectories));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Platform", "x64")]
    public async Task The_export_is_measured_on_the_stored_rows(bool refits)
    {
        TrainSummary run = await NewTaskTests.TrainAsync(CreateJob() with { ValidationSplit = 0.37, Refit = refits });
        string file = Path.Combine(Run, "job.json");
        JsonObject job = JsonNode.Parse(File.ReadAllText(file))!.AsObject();
        Assert.True(job.Remove("validation_split"));
        File.WriteAllText(file, job.ToJsonString());

        ModelExportResult exported = await ModelExporter.ExportAsync(Run, Path.Combine(folder, "model.onnx"));

        Assert.Equal((111L, 111L), (run.TestRows!.Value, (long)exported.Rows));
    }

    /// <summary>Makes a run's decisions look like those of a release in which an option's value was the default.</summary>
    private static void PassAsDefault(string file, string option)
    {
        JsonNode decisions = JsonNode.Parse(File.ReadAllText(file))!;
        Assert.True(decisions["options"]!.AsObject().Remove(option));
        decisions["entries"]!["table"]?["build"] = "another release";
        File.WriteAllText(file, decisions.ToJsonString());
    }

    private static async Task<string> ReadRefusalAsync(JobSpec job)
    {
        try
        {
            JobResult result = await NewTaskTests.Runner.RunAsync(job, TestContext.Current.CancellationToken);
            return result.Failure ?? "it was not refused";
        }
        catch (Exception error) when (error is UsageException or InvalidDataException)
        {
            return error.Message;
        }
    }

    // The stores' numbers are keys, and NA is the name of a region.
    private string WriteRichTable(bool hasBadRow)
    {
        var random = new Random(1);
        List<string> lines = ["id,store,day,size,load,region,plan,remark,sold"];
        for (int row = 0; row < 800; row++)
        {
            int store = 1 + random.Next(20);
            string region = ((string[])["NA", "EU", "AS"])[random.Next(3)];
            string remark = $"the parcel came {(row % 3 == 0 ? "late" : "on time")} in box {random.Next(400)} and it was fine";
            string keys = $"order-{row},{store},{new DateOnly(2024, 1, 1).AddDays(row / 2):O}";
            string cells = $"{random.Next(1, 9)},{random.Next(5, 90)} kg,{region},{"ab"[row % 2]},{remark}";
            lines.Add($"{keys},{cells},{(store * 7 % 20 * 10) + random.Next(9)}.5");
        }

        if (hasBadRow) lines.Insert(100, "too,few");
        return TaskSamples.Lines(folder, "rich.csv", lines);
    }

    // The prices are either thousands or fractions.
    private JobSpec CreateJob(bool hasAmbiguousDates = false)
    {
        var random = new Random(1);
        List<string> lines = ["shop;day;size;price;sold"];
        for (int row = 0; row < 300; row++)
        {
            string day = hasAmbiguousDates ? $"{1 + (row % 12):00}/{1 + (row / 25):00}/2024" : $"{new DateOnly(2024, 1, 1).AddDays(row):O}";
            int size = random.Next(1, 12);
            lines.Add($"s{1 + random.Next(20)};{day};{size};{random.Next(1, 9)}.{random.Next(100, 999)};{(10 * size) + random.Next(50)}");
        }

        string data = TaskSamples.Lines(folder, "sales.csv", lines);
        return new() { Workload = data, Target = "sold", Model = "linear", MaxSteps = 6, CheckpointEvery = 3, RunDirectory = Run };
    }
}
