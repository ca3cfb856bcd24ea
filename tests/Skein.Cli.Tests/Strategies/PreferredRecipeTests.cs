using Skein.Jobs.Resolving;
using Skein.Jobs.Resolving.Plan;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>New runs prefer Muon's recipe, and everything that relies on the classic one keeps it.</summary>
public sealed class PreferredRecipeTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-recipe-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("", "muon", 0.018, 384, 1)]
    [InlineData("workers 8", "muon", 0.018, 384, 1)]
    [InlineData("workers 2 strategy sharded", "muon", 0.018, 384, 1)]
    [InlineData("workers 2 compression none", "muon", 0.018, 384, 1)]
    [InlineData("batch-size 96", "muon", 0.009, 96, 1)]
    [InlineData("batch-size 768", "muon", 0.018, 768, 2)]
    [InlineData("batch-size 6000", "muon", 0.018, 6000, 3)]
    [InlineData("optimizer muon learning-rate 0.1", "muon", 0.1, 384, 1)]
    [InlineData("model mlp", "muon", 0.016, 1536, 1)]
    [InlineData("model mlp batch-size 96", "muon", 0.004, 96, 1)]
    [InlineData("model mlp resolved defaults=released", "momentum", 0.04, 96, 3)]
    [InlineData("learning-rate 0.1", "muon", 0.1, 384, 1)]
    [InlineData("warmup-steps 40", "muon", 0.018, 384, 1)]
    [InlineData("lr-schedule cosine decay-steps 1875", "muon", 0.018, 384, 1)]
    [InlineData("optimizer muon lr-schedule cosine", "muon", 0.018, 384, 1)]
    [InlineData("model mlp lora 4", "muon", 0.016, 1536, 1)]
    [InlineData("quantization-aware true", "muon", 0.018, 384, 1)]
    [InlineData("sparsity 0.9", "momentum", 0.04, 96, 3)]
    [InlineData("optimizer momentum", "momentum", 0.04, 96, 3)]
    [InlineData("optimizer adamw", "adamw", 0.001, 96, 3)]
    [InlineData("resolved defaults=released", "momentum", 0.04, 96, 3)]
    [InlineData("workers 2 strategy parameter-server", "momentum", 0.04, 96, 3)]
    [InlineData("workers 2 backup-workers 1", "momentum", 0.04, 96, 3)]
    [InlineData("workers 2 compression topk:0.01", "momentum", 0.04, 96, 3)]
    [InlineData("workers 2 compression int8;bias=signsgd", "momentum", 0.04, 96, 3)]
    [InlineData("workers 2 compression qsgd:4", "muon", 0.018, 384, 1)]
    [InlineData("workers 2 compression qsgd:4 resolved optimizer=momentum", "momentum", 0.04, 96, 3)]
    [InlineData("workers 8 strategy local-sgd local-steps 8", "muon", 0.036, 384, 1)]
    [InlineData("workers 8 strategy local-sgd local-steps 50", "muon", 0.018, 384, 1)]
    [InlineData("workers 8 strategy gossip partition dirichlet:0.5", "muon", 0.018, 384, 1)]
    [InlineData("workers 2 elastic 1:2 elastic-batch sqrt", "muon", 0.018, 384, 1)]
    public void The_options_select_the_documented_recipe(string options, string optimizer, double rate, int batch, int epochs)
    {
        TrainingPlan plan = Resolve("fashion-mnist", options).Plan;

        Assert.Equal((optimizer, rate, batch, epochs), (plan.Optimizer, plan.LearningRate, plan.BatchSize, plan.EpochLimit));
    }

    [Theory]
    [InlineData("", 300L, 300)]
    [InlineData("max-steps 20", 20L, 300)]
    [InlineData("max-steps 2000", 300L, 300)]
    [InlineData("batch-size 24", 600L, 600)]
    [InlineData("batch-size 96", 300L, 300)]
    [InlineData("epochs 2", null, 2000)]
    [InlineData("context 32", null, 1000)]
    public void The_rate_reaches_zero_at_the_end_of_the_budget_or_the_epochs(string options, long? maxSteps, long planned)
    {
        PreparedJob job = Resolve("language-model", options).WithSamples(48_000);
        Func<long, double> rate = job.CreateSchedule();

        Assert.Equal(maxSteps, job.MaxSteps);
        Assert.Equal(job.Plan.LearningRate, rate(50));
        Assert.InRange(rate(planned - 1), double.Epsilon, job.Plan.LearningRate / 100);
        Assert.Equal(0, rate(planned));
    }

    [Fact]
    public void A_long_run_has_half_the_rate_after_four_times_the_untapered_steps()
    {
        PreparedJob job = Resolve("language-model", "epochs 10").WithSamples(48_000);

        Assert.Equal(0.0125, job.CreateSchedule()(1000), 1e-12);
    }

    [Theory]
    [InlineData(4, null, "muon", 0.018)]
    [InlineData(5, null, "adamw", 0.002)]
    [InlineData(5, "muon", "muon", 0.018)]
    public void Many_epochs_on_a_short_text_keep_the_classic_recipe(int epochs, string? named, string optimizer, double rate)
    {
        JobSpec spec = CreateTextJob() with { Epochs = epochs, Optimizer = named };

        PreparedJob job = JobResolver.PrepareData(JobResolver.Validate(spec, worldSize: 1));

        Assert.Equal((optimizer, rate), (job.Plan.Optimizer, job.Plan.LearningRate));
    }

    [Theory]
    [InlineData("workers 8", "muon", 8)]
    [InlineData("workers 12", "muon", 8)]
    [InlineData("workers 4 gradient-accumulation 3", "muon", 8)]
    [InlineData("workers 2 elastic 2:10", "muon", 8)]
    [InlineData("workers 12 batch-size 12", "muon", 12)]
    [InlineData("workers 8 quantization-aware true", "adamw", 12)]
    [Trait("Tier", "Full")]
    public void A_detectors_recipe_does_not_follow_its_workers(string options, string optimizer, int batch)
    {
        string data = DetectionTests.WriteSquares(folder, 30);

        PreparedJob job = Resolve(data, $"task detection {options}");

        Assert.Equal((optimizer, batch), (job.Plan.Optimizer, job.Plan.BatchSize));
    }

    [Theory]
    [InlineData("", "use a --learning-rate below 0.018, such as 0.006")]
    [InlineData("learning-rate 0.1", "use a --learning-rate below 0.1, such as 0.018")]
    public void Advice_names_a_lower_rate(string options, string advice) =>
        Assert.Equal(advice, PlanNotices.AdviseLowerRate(Resolve("fashion-mnist", options)));

    [Theory]
    [InlineData("learning-rate 0.0003", true)]
    [InlineData("learning-rate 0.003", false)]
    [InlineData("learning-rate 0.0003 optimizer muon", false)]
    [InlineData("learning-rate 0.0003 optimizer adamw", false)]
    public void A_rate_far_below_that_of_a_default_Muon_is_named(string options, bool isNamed)
    {
        IEnumerable<string> texts = PlanNotices.List(Resolve("fashion-mnist", options)).Select(static notice => notice.Text);

        Assert.Equal(isNamed, texts.Any(static text => text.Contains("tuned for 0.018", StringComparison.Ordinal)));
    }

    [Fact]
    public void A_run_that_a_rate_gave_the_classic_recipe_repeats_and_resumes_with_it()
    {
        string stored = Resolve("fashion-mnist", "optimizer momentum").Resolved.Format();
        var job = new JobSpec { Workload = "fashion-mnist", LearningRate = 0.1 };
        ValidatedJob resumed = JobResolver.Validate(job, worldSize: 1) with { Resumed = new(stored, Step: 5, RowChecksum: null) };

        TrainingPlan[] plans = [Planned.Resolve(job with { Resolved = stored }).Plan, JobResolver.PrepareData(resumed).Plan];

        Assert.All(plans, static plan => Assert.Equal(("momentum", 0.1, 96), (plan.Optimizer, plan.LearningRate, plan.BatchSize)));
    }

    [Fact]
    public void A_copy_of_a_built_in_workload_keeps_its_own_defaults()
    {
        Workload.Register(Workload.Find("fashion-mnist")! with { Name = "copied-clothes", Defaults = new(2, 12, "adam", 0.003) });

        PreparedJob job = Resolve("copied-clothes", "");

        Assert.Equal(("adam", 0.003, 12), (job.Plan.Optimizer, job.Plan.LearningRate, job.Plan.BatchSize));
    }

    [Theory]
    [InlineData("", "optimizer adamw", "adamw", 0.002)]
    [InlineData("", "workers 2 strategy tensor", "adamw", 0.002)]
    [InlineData("workers 2 strategy tensor", "", "adamw", 0.002)]
    [InlineData("", "workers 2 strategy pipeline", "muon", 0.025)]
    public void Stored_values_never_mix_the_two_recipes(string first, string second, string optimizer, double rate)
    {
        string stored = Resolve("language-model", first).Resolved.Format();

        PreparedJob job = Resolve("language-model", $"{second} resolved {stored}");

        Assert.Equal((optimizer, rate), (job.Plan.Optimizer, job.Plan.LearningRate));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_resumed_run_keeps_Muon_beside_a_learning_rate_and_refuses_a_strategy_without_it()
    {
        JobSpec job = CreateTextJob();
        TrainSummary whole = await TrainAsync(job, "whole");
        await TrainAsync(job with { PauseAt = 0.5 }, "paused");
        JobSpec resumed = job with { Resume = true, RunDirectory = Path.Combine(folder, "paused") };

        var refusal = Assert.Throws<UsageException>(() => JobResolver.ValidateToRun(resumed with { Strategy = "tensor", Workers = 2 }));
        TrainSummary finished = await NewTaskTests.TrainAsync(resumed with { LearningRate = 0.018 });

        MessageAssert.Names("checkpoint…muon…tensor parallelism", refusal.Message);
        Assert.Equal(whole.ParameterChecksum, finished.ParameterChecksum);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_strategy_without_Muon_trains_the_classic_recipe_and_says_so()
    {
        JobSpec job = CreateTextJob();

        TrainSummary classic = await TrainAsync(job with { Optimizer = "adamw" }, "classic");
        TrainSummary tensor = await TrainAsync(job with { Strategy = "tensor" }, "tensor");

        Assert.Equal(classic.TestLoss, tensor.TestLoss, 1e-4);
        Assert.Contains(tensor.Notices, static notice => notice.Text.Contains("Optimizer = \"adamw\"", StringComparison.Ordinal));
    }

    private static PreparedJob Resolve(string workload, string options) =>
        Planned.Resolve(new JobSpec { Workload = workload }.WithOptions(options));

    private JobSpec CreateTextJob() =>
        TaskSamples.All["LanguageModelTask"].Job with
        {
            Workload = TaskSamples.All["LanguageModelTask"].Write(folder),
            BatchSize = null,
            MaxSteps = 4,
        };

    private Task<TrainSummary> TrainAsync(JobSpec job, string run) =>
        NewTaskTests.TrainAsync(job with { RunDirectory = Path.Combine(folder, run) });
}
