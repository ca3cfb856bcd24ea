using System.Globalization;
using System.Text.Json.Nodes;
using System.Text.RegularExpressions;
using Skein.Data.Storage;
using Skein.Jobs.Commands;
using Skein.Jobs.Resolving;
using Skein.Jobs.Results;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Workloads.Detection;
using Skein.Workloads.Images;
using Skein.Workloads.Models;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Cli.Tests;

/// <summary>Estimates and refusals. benchmarks/scaling/growth.py compares the estimates with measured peaks.</summary>
public sealed partial class MemoryEstimateTests : IDisposable
{
    private const string Limit = "SKEIN_TRAIN_MEMORY";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-memory-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose()
    {
        Environment.SetEnvironmentVariable(Limit, null);
        Directory.Delete(folder, recursive: true);
    }

    // A prompt has a token for each of its 600 characters, and the answer a few more.
    [Theory]
    [Trait("Tier", "Full")]
    [InlineData(2, 1024, "8GiB", "", 601, 616)]
    [InlineData(1, 1024, "8GiB", "", 601, 616)]
    [InlineData(2, 560, "8GiB", "", 560, 560)]
    [InlineData(2, 1024, "100MiB", "", 601, 616)]
    [InlineData(2, 1024, "8GiB", "defaults=released", 512, 512)]
    public void A_fine_tune_fits_its_context_to_the_examples_within_the_model_whatever_the_memory(
        int oneLongIn, int modelContext, string memory, string resolved, int min, int max)
    {
        string model = Directory.CreateDirectory(Path.Combine(folder, "base")).FullName;
        foreach (string file in Directory.GetFiles(Repository.PathOf("tests/Skein.Workloads.Tests/Pretrained/fixtures/llama2")))
        {
            File.Copy(file, Path.Combine(model, Path.GetFileName(file)));
        }

        string config = Path.Combine(model, "config.json");
        JsonNode fields = JsonNode.Parse(File.ReadAllText(config))!;
        fields["max_position_embeddings"] = modelContext;
        File.WriteAllText(config, fields.ToJsonString());
        IEnumerable<string> rows = Enumerable.Range(0, 20).Select(row => $"{row}{new string('~', row % oneLongIn == 0 ? 600 : 9)}!,~");
        string data = TaskSamples.Lines(folder, "pairs.csv", ["prompt,completion", .. rows]);
        SetLimit(memory);

        PreparedJob job = Prepare(new JobSpec { Workload = data, Model = model, Resolved = resolved });

        Assert.InRange(job.Data.Describe(job.Model).Input!.Shape[0], min, max);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [MemberData(nameof(CommonTaskTests.Registered), MemberType = typeof(CommonTaskTests))]
    public void Every_task_has_an_estimate_that_refuses_no_small_job(string task)
    {
        // This example of a user's task builds a network of its own.
        if (task == "SquaresTask") return;
        TaskSample sample = TaskSamples.All[task];
        PreparedJob job = Prepare(sample.Job with { Workload = sample.Write(folder) });
        using TaskData data = job.Data;

        MemoryNeed need = data.EstimateMemory(WorkerMemory.UseOf(job))!.Value;

        Assert.InRange(need.Peak, 200 << 20, 400 << 20);
        Assert.InRange(need.Min, 0, 200 << 20);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("ImageClassificationTask")]
    [InlineData("DetectionTask")]
    [InlineData("TextClassificationTask")]
    [InlineData("TableNetworkTask")]
    public async Task A_task_scores_in_the_micro_batches_of_training(string task)
    {
        Skein.Training.LibTorch.NativeLibTorch.Load();
        TaskSample sample = TaskSamples.All[task];
        PreparedJob job = Prepare(sample.Job with { Workload = sample.Write(folder), BatchSize = 6, GradientAccumulation = 3 });
        job = await WorkerData.LoadAsync(job, TestContext.Current.CancellationToken);
        using TaskData data = job.Data;
        using nn.Module<Tensor, Tensor> model = data.CreateModel(job.Model);
        long largest = 0;
        model.register_forward_pre_hook((_, input) =>
        {
            largest = Math.Max(largest, input.shape[0]);
            return input;
        });
        var context = new ScoreContext(data, data.Describe(job.Model), model, ReadingGroup.Alone);

        SavedModel.Score(folder: null, context with { MicroBatch = WorkerMemory.FindScoringLimit(job) });

        Assert.Equal(2, largest);
    }

    [Fact]
    public async Task Trees_of_many_classes_are_refused_with_the_fewest_workers_that_fit()
    {
        string data = WriteClasses(rows: 20_000, classes: 1000);

        string refusal = await RefuseAsync("400MiB", data, "--target", "y", "--model", "trees", "--trees", "1");

        MessageAssert.Names("needs about…400 MiB…would fit on", refusal);
        int workers = int.Parse(Workers().Match(refusal).Groups[1].Value, CultureInfo.InvariantCulture);
        // 16,000 training rows have 32 bytes for each class, and the runtime leaves 160 MiB.
        Assert.InRange(workers, 4, 5);
    }

    [Fact]
    public async Task Histograms_do_not_shrink_with_more_workers()
    {
        string data = WriteClasses(rows: 2000, classes: 2);

        string refusal =
            await RefuseAsync("400MiB", data, "--target", "y", "--model", "trees", "--trees", "1", "--tree-option", "num_leaves=100000");

        MessageAssert.Names("more workers would not help", refusal);
    }

    [Fact]
    public void The_workers_of_a_host_share_its_limit()
    {
        string text = TaskSamples.Lines(folder, "text.txt", Enumerable.Repeat("the quick brown fox", 3000));
        JobSpec job = new() { Workload = text, Task = "language-model", Model = "gpt-tiny", Workers = 8, BatchSize = 8 };

        string refusal = Assert.Throws<UsageException>(() => Check("500MiB", job)).Message;

        MessageAssert.Names("for 8 workers…500 MiB…--workers 3 would fit here", refusal);
    }

    [Fact]
    public async Task A_batch_that_must_stay_whole_is_refused_with_the_accumulation_that_fits()
    {
        string text = TaskSamples.Lines(folder, "text.txt", Enumerable.Repeat("the quick brown fox", 3000));

        string refusal = await RefuseAsync(
            "1GiB", text, "--task", "language-model", "--model", "gpt-tiny", "--batch-size", "800", "--gradient-accumulation", "1");

        MessageAssert.Names("pass --gradient-accumulation…would fit on", refusal);
    }

    [Fact]
    public void A_batch_counts_only_the_rows_that_exist()
    {
        PreparedJob job = Prepare(new() { Workload = TaskSamples.Table(folder), Target = "label", BatchSize = 1 << 30 });
        using TaskData data = job.Data;

        Assert.InRange(data.EstimateMemory(WorkerMemory.UseOf(job))!.Value.Required, 0, 10 << 20);
    }

    [Fact]
    public void A_batch_counts_only_the_windows_that_a_folder_of_texts_has()
    {
        string texts = Directory.CreateDirectory(Path.Combine(folder, "texts")).FullName;
        TaskSamples.Lines(texts, "text.txt", Enumerable.Repeat("the quick brown fox", 100));
        PreparedJob job = Prepare(new() { Workload = texts, Task = "language-model", Model = "gpt-tiny", BatchSize = 1 << 20 });
        using TaskData data = job.Data;

        Assert.InRange(data.EstimateMemory(WorkerMemory.UseOf(job))!.Value.Required, 0, 100 << 20);
    }

    [Fact]
    public void Columns_of_few_values_count_few_bins()
    {
        var random = new Random(1);

        Assert.InRange(EstimateTrees(() => random.Next(3)) / EstimateTrees(() => random.Next()), 0, 0.05);
    }

    [Fact]
    public void Only_the_sampled_values_of_a_sparse_column_count_as_bins()
    {
        var random = new Random(1);
        const string Sample = "bin_construct_sample_cnt=200";

        double sparse = EstimateTrees(() => random.Next(5) == 0 ? random.Next() : 0, Sample);

        Assert.InRange(sparse / EstimateTrees(() => random.Next(), Sample), 0.1, 0.25);
        Assert.InRange(sparse / EstimateTrees(() => random.Next()), 0, 0.1);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task The_trees_of_the_initial_model_count()
    {
        const int Padding = 4 << 20;
        JobSpec job = new() { Workload = WriteClasses(rows: 100, classes: 2), Target = "y", Model = "trees", Trees = 1 };
        await NewTaskTests.TrainAsync(job with { RunDirectory = Run });
        string padding = new(' ', Padding);
        double before = Estimate();

        await File.AppendAllTextAsync(Path.Combine(Run, "model", "trees.txt"), padding, TestContext.Current.CancellationToken);

        Assert.InRange(Estimate() - before, 2 * Padding, 4 * Padding);

        double Estimate()
        {
            PreparedJob next = Prepare(job with { InitFrom = Run });
            using TaskData data = next.Data;
            return data.EstimateMemory(WorkerMemory.UseOf(next))!.Value.Required;
        }
    }

    [Fact]
    public void Workers_that_do_not_fit_hold_no_histograms()
    {
        string data = WriteClasses(rows: 2000, classes: 2);
        JobSpec job = new() { Workload = data, Target = "y", Model = "trees", Workers = 4, TreeOptions = ["num_leaves=60000"] };

        Assert.Throws<UsageException>(() => Check("900MiB", job));
        Check("900MiB", job with { FitWorkers = "1" });
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("cnn", 28)]
    [InlineData("cnn", 96)]
    [InlineData("resnet18", 32)]
    [InlineData("torchvision-resnet50", 64)]
    public void An_image_models_size_counts_its_parameters(string name, int side)
    {
        using nn.Module model = ImageModels.Create(name, new(side, side, 3), classes: 10);

        AssertCounts(model, ImageModels.SizeOf(name, new(side, side, 3), classes: 10), tolerance: 0.1);
    }

    [Fact]
    public void A_detectors_size_counts_its_parameters()
    {
        using nn.Module model = Detector.Create(new("cnn"), labels: 3);

        AssertCounts(model, Detector.SizeOf(new("cnn"), labels: 3, pixels: 64 * 64), tolerance: 0.15);
    }

    [Theory]
    [InlineData("[enforce fail at alloc_cpu.cpp:124] err == 0. DefaultCPUAllocator: can't allocate memory", true)]
    [InlineData("mat1 and mat2 shapes cannot be multiplied", false)]
    public void A_failed_allocation_is_described_with_a_remedy(string message, bool namesMemory)
    {
        Assert.Equal(namesMemory, NamesMemory(new InvalidOperationException(message)));
        Assert.True(NamesMemory(new AggregateException(new InsufficientMemoryException())));

        static bool NamesMemory(Exception error) => Messages.Describe(error).Contains("ran out of memory", StringComparison.Ordinal);
    }

    [Fact]
    public async Task The_summarys_peak_includes_scoring_and_saving()
    {
        TrainSummary run = await NewTaskTests.TrainAsync(
            new() { Workload = TaskSamples.Table(folder), Target = "label", MaxSteps = 1, RunDirectory = Run });
        using TaskData data = Prepare(new() { Workload = TaskSamples.Table(folder), Target = "label" }).Data!;
        long peak = RankUsage.ReadPeakBytes();

        TrainSummary saved = new SavedModel(null, data.Describe("mlp")).AddTo(run with { PeakRssBytes = 1 }, data);

        Assert.InRange(saved.PeakRssBytes, peak, long.MaxValue);
    }

    private static PreparedJob Prepare(JobSpec job) => JobResolver.PrepareData(JobResolver.Validate(job));

    private static void SetLimit(string limit)
    {
        // The first use of this class clears the environment.
        _ = InProcess.Root;
        Environment.SetEnvironmentVariable(Limit, limit);
    }

    // The ranks of a launched job each make this check, once they have prepared the data.
    private static void Check(string limit, JobSpec job)
    {
        SetLimit(limit);
        PreparedJob prepared = Prepare(job);
        using TaskData data = prepared.Data;
        WorkerMemory.Check(prepared, speaks: false);
    }

    private static void AssertCounts(nn.Module model, NetworkSize? size, double tolerance)
    {
        long parameters = model.parameters().Sum(static parameter => parameter.numel());
        Assert.Equal(parameters, size!.Value.Parameters, tolerance * parameters);
    }

    [GeneratedRegex(@"on (\d+) workers")]
    private static partial Regex Workers();

    private double EstimateTrees(Func<int> next, params string[] options)
    {
        IEnumerable<string> rows = Enumerable.Range(0, 1000).Select(row => $"{next()}.5,{next()}.5,{row % 2}");
        string table = TaskSamples.Lines(folder, "table.csv", rows.Prepend("a,b,y"));
        string[] all = ["num_leaves=1000", .. options];
        PreparedJob job = Prepare(new() { Workload = table, Target = "y", Model = "trees", TreeOptions = all });
        using TaskData data = job.Data;
        return data.EstimateMemory(WorkerMemory.UseOf(job))!.Value.Required;
    }

    private string WriteClasses(int rows, int classes) =>
        TaskSamples.Lines(folder, "table.csv", Enumerable.Range(0, rows).Select(row => $"{row}.5,c{row % classes}").Prepend("x,y"));

    private async Task<string> RefuseAsync(string limit, params string[] arguments)
    {
        SetLimit(limit);
        (int code, _, string[] errors) = await InProcess.RunAsync(["train", .. arguments, "--run-dir", Run]);
        Assert.Equal((2, false), (code, Directory.Exists(Run)));
        return errors[^1];
    }
}
