using System.Text.Json;
using Skein.Cli.Tests.Faults;
using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A run trains what its plan says, whatever changes between its attempts.</summary>
[Trait("Tier", "Full")]
public sealed class PlannedRunTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-planned-").FullName;

    public static IEnumerable<TheoryDataRow<string>> Strategies =>
        from variant in StrategyVariant.All.DistinctBy(static variant => variant.Command)
        where variant is { Workers: > 2, Choice: null } or { Command: "auto" }
        let row = new TheoryDataRow<string>(variant.Command)
        select LongVariants.Contains(variant.Command) ? row.WithTrait("Duration", "Long") : row;

    // Each divides a batch like another variant of its strategy.
    private static string[] LongVariants =>
    [
        "sharded --zero 1",
        "sharded --zero 2",
        "local-sgd --local-steps 4",
        "parameter-server --servers 2 --consistency bsp",
        "parameter-server --servers 2 --consistency async",
    ];

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(4, 16, "960", Traits = ["Duration", "Long"])]
    [InlineData(16, 3, "960", Traits = ["Duration", "Long"])]
    [InlineData(5, 7, "1920")]
    public async Task A_budget_of_tokens_is_trained_within_one_batch(int first, int second, string tokens)
    {
        JobSpec job = CreateJob("PretrainingTask") with { Tokens = "960", CheckpointEvery = 100 };
        await NewTaskTests.TrainAsync(job with { BatchSize = first, MaxSteps = 32 / first });
        JobSpec resumed = job with { BatchSize = second, Tokens = tokens, Resume = true };
        double tokensPerSample = Planned.Resolve(resumed).Size.TokensPerSample!.Value;

        TrainSummary run = await NewTaskTests.TrainAsync(resumed);

        double wanted = double.Parse(tokens, System.Globalization.CultureInfo.InvariantCulture) / tokensPerSample;
        Assert.InRange(ReadSteps().Where(static step => step.Rate > 0).Sum(static step => step.Samples), wanted - 1, wanted + second);
        Assert.Equal(run.Steps, run.TrainingPlan!.Steps);
    }

    [Theory]
    [InlineData(50, 200, 0)]
    [InlineData(200, 70, 0)]
    [InlineData(50, 200, 16)]
    [InlineData(50, 200, 23)]
    [InlineData(200, 70, 4)]
    public async Task A_linear_schedule_follows_the_samples_after_another_batch_size(int first, int second, int warmup)
    {
        var job = new JobSpec { Epochs = 2, LrSchedule = "linear", LearningRate = 0.1, CheckpointEvery = 100, RunDirectory = Run };
        job = job with { WarmupSteps = warmup };
        await NewTaskTests.TrainAsync(job with { BatchSize = first, MaxSteps = 1000 / first });

        await NewTaskTests.TrainAsync(job with { BatchSize = second, Resume = true });

        double all = ReadSteps().Skip(warmup).Sum(static step => step.Samples);
        double left = all;
        foreach ((int samples, double rate) in ReadSteps().Skip(warmup))
        {
            Assert.True(rate > 0);
            Assert.Equal(0.1 * left / all, rate, 0.1 * 200 / all);
            left -= samples;
        }
    }

    [Fact]
    public void A_resumed_run_keeps_the_epochs_that_its_first_batch_has_added()
    {
        var spec = new JobSpec { Workload = "fashion-mnist" };
        var resumed = new ResumedRun(Planned.Resolve(spec with { BatchSize = 768 }).Resolved.Format(), Step: 100, RowChecksum: null);

        TrainingPlan plan = JobResolver.PrepareData(JobResolver.Validate(spec) with { Resumed = resumed }).Plan;

        Assert.Equal((384, 2), (plan.BatchSize, plan.Epochs));
    }

    [Fact]
    public void A_larger_budget_grows_the_batch_of_a_new_run_but_not_of_a_resumed_one()
    {
        JobSpec spec = CreateJob("PretrainingTask") with { Tokens = "960" };
        var resumed = new ResumedRun(Planned.Resolve(spec).Resolved.Format(), Step: 1, RowChecksum: null);
        spec = spec with { Tokens = "2M" };

        TrainingPlan continued = JobResolver.PrepareData(JobResolver.Validate(spec) with { Resumed = resumed }).Plan;

        Assert.Equal((24, "stored"), (continued.BatchSize, continued.Sources["batch_size"]));
        Assert.Equal(128, Planned.Resolve(spec with { Resolved = resumed.Values }).Plan.BatchSize);
    }

    [Theory]
    [InlineData(16)]
    [InlineData(64)]
    public void A_given_batch_below_the_grown_one_keeps_the_tuned_rate_and_total_weight_decay(int batch)
    {
        TrainingPlan plan = Planned.Resolve(CreateJob("SegmentationTask") with { BatchSize = batch }).WithSamples(100_000).Plan;

        Assert.Equal(0.004, plan.LearningRate);
        Assert.Equal(1, plan.LearningRate * plan.WeightDecay!.Value * plan.Steps!.Value, 0.05);
    }

    [Fact]
    public async Task A_run_ends_where_its_rate_reaches_zero()
    {
        TrainSummary run = await NewTaskTests.TrainAsync(new() { LrSchedule = "linear", DecaySteps = 3, MaxSteps = 7, RunDirectory = Run });

        Assert.Equal((3, 3), (run.Steps, run.TrainingPlan!.Steps));
        Assert.DoesNotContain(ReadSteps(), static step => step.Rate == 0);
    }

    [Fact]
    public async Task A_shrunken_batch_pushes_no_step_beyond_the_decay()
    {
        var job = new JobSpec { Epochs = 1, LrSchedule = "linear", DecaySteps = 30, Elastic = "1:2", ElasticBatch = "sqrt" };
        await using var cluster = new ThreadCluster(job with { Workload = "digits", Strategy = "ddp", RunDirectory = Run }, workers: 2);
        cluster.Stepped = (worker, step) =>
        {
            if (worker == 0 && step == 10) cluster.Kill(worker);
        };

        Assert.Null((await cluster.RunAsync())[1]);

        // The last step of the decay has a thirtieth of the peak rate, or less.
        double[] rates = [.. ReadSteps().Select(static step => step.Rate)];
        Assert.InRange(rates[^1], double.Epsilon, rates.Max() / 25);
    }

    [Fact]
    public void The_plan_and_the_checkpoints_have_the_servers_optimizer()
    {
        var job = new JobSpec { Strategy = "parameter-server", ServerOptimizer = "amsgrad,weight-decay=0.25" };

        TrainingPlan plan = Planned.Resolve(job).Plan;

        Assert.Equal((0.001, 0.25), (plan.LearningRate, plan.WeightDecay));
        Assert.Contains(job.ServerOptimizer, ResumeRules.Describe(job)["--server-optimizer"]);
    }

    [Fact]
    public async Task A_run_that_stops_early_says_why()
    {
        JobSpec job = CreateJob("TableNetworkTask") with { Epochs = 50, LearningRate = 1e-30, Resolved = "patience=2" };

        TrainSummary run = await NewTaskTests.TrainAsync(job);

        MessageAssert.Names($"{run.Steps} of 50…validation", run.EarlyStop!);
    }

    [Theory]
    [InlineData("amsgrad", 1)]
    [InlineData("adagrad", 3)]
    public void Adaptive_servers_fine_tune_at_about_the_recipes_rate(string optimizer, double factor)
    {
        JobSpec job = CreateJob("LanguageFineTuningTask");

        TrainingPlan served = Planned.Resolve(job with { Strategy = "parameter-server", ServerOptimizer = optimizer }).Plan;

        Assert.Equal((optimizer, factor * Planned.Resolve(job).Plan.LearningRate), (served.Optimizer, served.LearningRate));
    }

    [Theory]
    [MemberData(nameof(Strategies))]
    [Trait("Duration", "Long")]
    public async Task A_default_batch_trains_on_more_workers_than_it_has_samples(string strategy)
    {
        StrategyVariant variant = StrategyVariant.All.First(known => known.Command == strategy);
        JobSpec job = CreateJob("TableNetworkTask") with { Resolved = "batch-size=2,width=16,warmup-steps=0", Epochs = 2 };

        await using var cluster = new ThreadCluster(variant.Configure(job), variant.Workers);
        Assert.All(await cluster.RunAsync(), Assert.Null);

        TrainSummary shared = TrainSummary.Read(Run)!;
        Assert.Equal((2, 2), (shared.TrainingPlan!.BatchSize, shared.Epochs));
        // Guessing has a loss of 1.39.
        Assert.InRange(shared.TestLoss, 0, 1.2);
        if (variant is not { IsExact: true, Choice: null }) return;
        TrainSummary alone = await NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, "alone") });
        Assert.Equal(alone.TestLoss, shared.TestLoss, 1e-4);
    }

    [Theory]
    [InlineData("PretrainingTask")]
    [InlineData("LanguageModelTask")]
    [InlineData("LanguageFineTuningTask")]
    [InlineData("ImageClassificationTask")]
    [InlineData("DetectionTask")]
    [InlineData("SegmentationTask")]
    [InlineData("TableNetworkTask")]
    public async Task A_recorded_micro_batch_keeps_the_losses(string task)
    {
        JobSpec job = CreateJob(task) with { BatchSize = 6, MaxSteps = 2 };
        TrainSummary whole = await NewTaskTests.TrainAsync(job);

        TrainSummary split = await NewTaskTests.TrainAsync(job with { Resolved = "micro-batch=2" });

        Assert.Equal((1, 3), (whole.TrainingPlan!.GradientAccumulation, split.TrainingPlan!.GradientAccumulation));
        Assert.Equal(whole.LossHistory[1], split.LossHistory[1], 1e-4 * whole.LossHistory[1]);
    }

    [Fact]
    public void Less_memory_gets_smaller_micro_batches_that_fit_it()
    {
        // A sharded model is split only to fit.
        JobSpec sharded = CreateJob("LanguageFineTuningTask") with { BatchSize = 1 << 20, Strategy = "sharded" };
        PreparedJob job = Planned.Resolve(sharded).WithSamples(1 << 20);

        int small = MicroBatchChoice.Choose(job, memory: 2e9)!.Value;

        PreparedJob split = JobResolver.Replan(job with { LargestMicroBatch = small });
        Assert.InRange(job.Data.EstimateMemory(WorkerMemory.UseOf(split))!.Value.Peak, 0.5e9, 2e9);
        Assert.True(MicroBatchChoice.Choose(job, memory: 8e9) > small);
        Assert.Null(MicroBatchChoice.Choose(job, memory: 1e13));
    }

    [Theory]
    [InlineData(null)]
    [InlineData("warmup-steps=0")]
    public void A_language_model_on_cpus_takes_little_memory_even_if_there_is_plenty(string? resolved)
    {
        JobSpec spec = CreateJob("LanguageFineTuningTask") with { BatchSize = 1 << 20, Resolved = resolved };
        PreparedJob job = Planned.Resolve(spec).WithSamples(1 << 20);

        int onOne = MicroBatchChoice.Choose(job, memory: 1e13, threads: 1)!.Value;
        int onFour = MicroBatchChoice.Choose(job, memory: 1e13, threads: 4)!.Value;

        PreparedJob split = JobResolver.Replan(job with { LargestMicroBatch = onFour });
        Assert.InRange(job.Data.EstimateMemory(WorkerMemory.UseOf(split))!.Value.Peak, 0.3e9, 2e9);
        Assert.Equal(4 * onOne, onFour);
    }

    private JobSpec CreateJob(string task) =>
        TaskSamples.All[task].Job with { Workload = TaskSamples.All[task].Write(folder), BatchSize = null, RunDirectory = Run };

    private IEnumerable<(int Samples, double Rate)> ReadSteps() =>
        from text in File.ReadLines(Path.Combine(Run, "metrics.jsonl"))
        let line = JsonSerializer.Deserialize<JsonElement>(text)
        where line.TryGetProperty("learning_rate", out _)
        select (line.GetProperty("samples").GetInt32(), line.GetProperty("learning_rate").GetDouble());
}
