using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Cli.Plan;
using Skein.Jobs.Planning;
using Skein.Jobs.Resolving;
using Skein.Jobs.Workers;
using Skein.TestKit;
using Skein.Training;
using Skein.Training.Planning;
using Skein.Workloads.Tasks;

namespace Skein.Cli.Tests;

/// <summary>The ranking of <c>skein plan</c>, from invented times. benchmarks/scaling/planned_steps.py measures real ones.</summary>
[Trait("Tier", "Full")]
public sealed class ClusterPlanTests : IDisposable
{
    private const long Gibibyte = 1 << 30;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-cluster-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("7B", 512)]
    [InlineData("1T", 6)]
    [InlineData("1M", 100_003)]
    [Trait("Duration", "Long")]
    public void Any_model_is_planned_for_any_workers_without_its_weights(string size, int workers)
    {
        var planner = new JobPlanner(CreateJob(size, workers) with { Tokens = "1T" });

        Assert.Equal(planner.Recipes.DataParallel.Size.Parameters, CreateProfile(planner).ParameterCount);
        Assert.InRange(Rank(planner, 80 * Gibibyte)[0].StepSeconds, 1, 1e12);
        Assert.Equal(1e12, (double)(planner.TrainingPlan!.Steps * planner.TrainingPlan.TokensPerStep)!, 1e9);
    }

    [Theory]
    [InlineData("Qwen2.5-7B")]
    [InlineData("Phi-4-mini")]
    public void A_layer_above_2_GiB_can_be_sharded(string name)
    {
        JobSpec job = CreateJob(size: null, workers: 8) with { Model = PublishedShapeTests.WriteConfig(name, folder), BatchSize = 8 };

        Assert.Contains(Rank(new(job), 80 * Gibibyte), static one => one.Plan is { Data: 8, Zero: ZeroStage.Parameters });
    }

    [Fact]
    public void Tensor_parallelism_wins_only_a_job_that_does_not_need_muon()
    {
        // Nothing else divides a single sample.
        JobSpec job = CreateJob("100M", workers: 2) with { BatchSize = 1 };

        IReadOnlyList<PlanPrediction> ranked = Rank(new(job), 80 * Gibibyte);

        Assert.Same(ranked[^1], ranked.MinBy(static one => one.StepSeconds));
        Assert.Equal(2, ranked[^1].Plan.Tensor);
        Assert.Equal(2, Rank(new(job with { Optimizer = "adamw" }), 80 * Gibibyte)[0].Plan.Tensor);
    }

    [Fact]
    public void Micro_batches_fit_the_memory_unless_they_are_given()
    {
        JobSpec job = CreateJob("100M", workers: 1) with { BatchSize = 4096 };

        PlanPrediction chosen = Assert.Single(Rank(new(job), 8 * Gibibyte));
        PlanPrediction given = Assert.Single(Rank(new(job with { GradientAccumulation = 2 }), 8 * Gibibyte));
        PlanPrediction roomy = Assert.Single(Rank(new(job with { GradientAccumulation = 2 }), 8000 * Gibibyte));

        Assert.InRange(chosen.MemoryBytes, 4 * Gibibyte, 8 * Gibibyte);
        Assert.Equal((2, true), (given.Plan.MicroBatches, given.Plan.Recomputes));
        // Each of 2,048 sequences keeps over ten vectors of 768 values for 64 tokens in over ten layers.
        Assert.InRange(roomy.MemoryBytes, 2048.0 * 10 * 768 * 64 * 10 * sizeof(float), double.MaxValue);
    }

    [Fact]
    public void Every_printed_command_resolves_to_its_plan()
    {
        JobSpec job = CreateJob("1M", workers: 2);
        var planner = new JobPlanner(job);

        Assert.Equal(JsonSerializer.Serialize(Prepare(job).Plan), JsonSerializer.Serialize(planner.TrainingPlan));
        foreach (ParallelPlan plan in Rank(planner, 350 << 20).Select(static one => one.Plan).DistinctBy(static plan => plan.Mesh))
        {
            JobSpec command = planner.Apply(plan);
            PreparedJob trained = Prepare(command);

            Assert.Null(command.BatchSize);
            Assert.Empty(trained.Resolved.FindUnused(command.Resolved));
            Assert.Equal(plan.Tensor > 1 ? "adamw" : "muon", trained.Plan.Optimizer);
            Assert.Equal(plan.MicroBatches, trained.Plan.GradientAccumulation);
            Assert.Equal(Prepare(command with { Resolved = null }).Plan.LearningRate, trained.Plan.LearningRate);
        }
    }

    [Fact]
    public void A_plan_for_hosts_submits_its_job()
    {
        JobSpec job = CreateJob("100M", workers: 8) with { Tokens = "20B", BatchSize = 4096 };
        var planner = new JobPlanner(job);
        var options = new PlanOptions(planner, 3 * Gibibyte, null, null, new(), []) { Given = job, Hosts = 8 };
        PlanPrediction best = Rank(planner, options.MemoryBytes).First(static one => one.Plan.Schedule is null);
        PlanRow row = PlanReport.Row(best, options);
        var report = new PlanReport("corpus", "model", 8, options.MemoryBytes, 4096, [row], null, null, null)
        {
            TrainingPlan = planner.TrainingPlan,
        };
        using var output = new StringWriter();

        report.WriteForPeople(output, PlanReport.DescribeBest(PlanReport.ApplyPlan(best, options), options), all: false);

        string text = Regex.Replace($"{output}", @"[\s\\]+", " ");
        int count = best.Plan.MicroBatches;
        Assert.NotEqual(count, planner.TrainingPlan!.GradientAccumulation);
        Assert.Contains($" {count} micro-batches per worker", text, StringComparison.Ordinal);
        MessageAssert.Names($"best: skein submit slurm --nodes 8 -- skein train …--gradient-accumulation {count} ", text);
        Assert.DoesNotContain("--workers", text, StringComparison.Ordinal);
    }

    [Fact]
    public void A_zero_bubble_pipeline_holds_all_logits_of_its_micro_batches()
    {
        const int Sequences = 1000, Vocabulary = 100_000;
        string config = TaskSamples.Lines(folder, "config.json",
        [
            """{"model_type": "llama", "hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 2, "num_attention_heads": 2,""",
            $$""" "max_position_embeddings": 64, "vocab_size": {{Vocabulary}}}""",
        ]);
        JobSpec job = CreateJob(size: null, workers: 2) with { Model = config, BatchSize = 2 * Sequences, GradientAccumulation = 2 };
        const double Logits = 64.0 * Sequences * Vocabulary * sizeof(float);

        IReadOnlyList<PlanPrediction> ranked = Rank(new(job), 8 * Gibibyte);

        Assert.InRange(FindMemory(PipelineSchedule.ZeroBubble), 3 * Logits, 5 * Logits);
        Assert.InRange(FindMemory(PipelineSchedule.OneForwardOneBackward), 0, Logits / 10);

        double FindMemory(PipelineSchedule schedule) => ranked.Single(one => one.Plan.Schedule == schedule).MemoryBytes;
    }

    [Fact]
    public void A_default_checkpoint_counts_but_refuses_no_job()
    {
        JobSpec job = CreateJob("100M", workers: 1) with { BatchSize = 1 };

        MemoryNeed saving = Estimate(job);
        MemoryNeed without = Estimate(job with { CheckpointInterval = "off" });

        // The weights, the best weights and Muon's momentum.
        Assert.Equal(3 * sizeof(float) * 100e6, saving.Peak - without.Peak, 100e6);
        Assert.Equal(without.Min, saving.Min);

        static MemoryNeed Estimate(JobSpec spec)
        {
            PreparedJob prepared = Prepare(spec);
            return prepared.Data.EstimateMemory(WorkerMemory.UseOf(prepared))!.Value;
        }
    }

    [Fact]
    public Task A_cluster_is_not_checked_on_this_machine() =>
        InProcess.RefusesAsync("--check…4,096 workers…", "plan", "digits", "--workers", "4096", "--check");

    private static PreparedJob Prepare(JobSpec job) => MicroBatchChoice.FitToHost(JobResolver.PrepareData(JobResolver.Validate(job)));

    private static IReadOnlyList<PlanPrediction> Rank(JobPlanner planner, long memoryBytes) =>
        planner.Rank(CreateProfile(planner), CollectiveCosts.OfLink(1e12, 0), memoryBytes).Ranked;

    private static ModelProfile CreateProfile(JobPlanner planner)
    {
        LayerProfile layer = new() { Name = "", Parameters = [new(0, 1, true)], Forward = new(0, 1), DividedTime = 1, BalanceCost = 1 };
        ModelProfile measured = new() { Layers = [layer, layer, layer, layer], IsLayered = true, Threads = 2, Cores = 2 };
        return planner.Recipes.DataParallel.Workload.Miniature!.Enlarge(measured, tokens: 64);
    }

    private JobSpec CreateJob(string? size, int workers) => new()
    {
        Workload = TaskSamples.Lines(folder, "text.txt", Enumerable.Range(0, 400).Select(static line => $"line {line} of the sample")),
        Task = "language-model",
        Tokenizer = "bytes",
        Context = 64,
        ModelSize = size,
        Workers = workers,
    };
}
