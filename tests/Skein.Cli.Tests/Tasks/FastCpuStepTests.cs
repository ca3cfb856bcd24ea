using System.Text.Json.Nodes;
using Skein.Cli.Tests.Faults;
using Skein.Core.Files;
using Skein.Jobs.Resolving;
using Skein.Training.LibTorch;

namespace Skein.Cli.Tests;

/// <summary>Jobs that are large enough for the fused operators, and for tensors that a thread's heap cannot keep.</summary>
[Trait("Tier", "Full")]
public sealed class FastCpuStepTests : IDisposable
{
    private readonly TemporaryDirectory directory = new("skein-cpu-steps-");

    private string Run => directory.PathOf("run");

    public void Dispose() => directory.Dispose();

    [Theory]
    [InlineData("ddp", false)]
    [InlineData("sharded", true)]
    [InlineData("pipeline", false, Traits = ["Duration", "Long"])]
    [InlineData("tensor", false, Traits = ["Duration", "Long"])]
    public Task A_fused_llama_has_the_losses_of_a_composed_one(string strategy, bool recomputes)
    {
        JobSpec job = CreateLlamaJob(vocabulary: 300) with { BatchSize = 4, Optimizer = "adamw", ActivationCheckpointing = recomputes };
        return AssertEqualLossesAsync(job, strategy);
    }

    [Theory]
    [InlineData("ddp", false)]
    [InlineData("sharded", true)]
    [InlineData("pipeline", false)]
    [InlineData("tensor", false)]
    [Trait("Duration", "Long")]
    public async Task A_fused_llama_in_mixed_precision_has_the_losses_of_a_composed_one_in_float32(string strategy, bool recomputes)
    {
        JobSpec job = CreateLlamaJob(vocabulary: 300) with { BatchSize = 4, Optimizer = "adamw", Strategy = strategy };
        JobSpec mixed = job with { Precision = "bf16-mixed", ActivationCheckpointing = recomputes };
        TrainSummary exact = await TrainOnTwoRanksAsync(job with { Unfused = true });
        TrainSummary composed = await TrainOnTwoRanksAsync(mixed with { Unfused = true });

        TrainSummary fused = await TrainOnTwoRanksAsync(mixed);

        Assert.Equal(exact.LossHistory, fused.LossHistory, static (a, b) => Math.Abs(a - b) < 1e-3 * a);
        Assert.NotEqual(composed.ParameterChecksum, fused.ParameterChecksum);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_fine_tune_prefers_oneDNN_where_its_products_are_large()
    {
        string llama = """
            {"model_type": "llama", "hidden_size": 128, "intermediate_size": 128, "num_hidden_layers": 1, "num_attention_heads": 4,
             "max_position_embeddings": 1024, "vocab_size": 300}
            """;
        JobSpec pretraining = CreateLlamaJob(vocabulary: 300) with { BatchSize = 1, MaxSteps = 1 };
        await NewTaskTests.TrainAsync(pretraining with { Model = TaskSamples.Lines(directory.FullPath, "wide.json", [llama]) });
        var job = new JobSpec { Workload = pretraining.Workload, Model = Run, Context = 128 };

        Assert.True(Prefers(job));
        Assert.True(Prefers(job with { Context = 1024 }));
        Assert.False(Prefers(job with { Context = 512 }));
        Assert.False(Prefers(job with { Context = 16 }));
    }

    [Fact]
    public void Only_a_ResNet_prefers_oneDNN()
    {
        var job = new JobSpec { Workload = TaskSamples.Images(directory.FullPath, 30, "dark", "red"), Model = "resnet18" };

        Assert.True(Prefers(job));
        Assert.False(Prefers(job with { Model = "cnn" }));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("sharded", Traits = ["Duration", "Long"])]
    public async Task A_ResNet_has_the_same_losses_with_oneDNN_and_MKL(string strategy)
    {
        string images = TaskSamples.Images(directory.FullPath, 30, "dark", "red");
        // The second loss reflects the gradients. By the third, AdamW has amplified any change in rounding to as much as 0.3%.
        JobSpec job = new() { Workload = images, Model = "resnet18", ImageSize = 96, BatchSize = 8, MaxSteps = 2, Strategy = strategy };
        TrainSummary mkl = await TrainInTwoProcessesAsync(job, oneDnn: "off");

        TrainSummary oneDnn = await TrainInTwoProcessesAsync(job, oneDnn: "auto");

        Assert.Equal(mkl.LossHistory, oneDnn.LossHistory, static (a, b) => Math.Abs(a - b) < 1e-3 * a);
        Assert.Equal(OneDnnMatmul.IsNeeded, mkl.ParameterChecksum != oneDnn.ParameterChecksum);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("sharded", Traits = ["Duration", "Long"])]
    public Task A_fused_unet_has_the_losses_of_a_composed_one(string strategy)
    {
        string images = SegmentationTests.WriteSquares(directory.FullPath, 30);
        JobSpec job = new() { Workload = images, Task = "segmentation", ImageSize = 64, BatchSize = 4, MaxSteps = 4, RunDirectory = Run };
        return AssertEqualLossesAsync(job, strategy);
    }

    [Fact]
    [Trait("Platform", "Linux")]
    [Trait("Duration", "Long")]
    public async Task A_warm_step_reuses_a_tensor_above_64_MiB()
    {
        // The logits have 20,000 pages.
        JobSpec job = CreateLlamaJob(vocabulary: 32_000) with { BatchSize = 8, MaxSteps = 8 };

        JobResult result = await NewTaskTests.Runner.RunIsolatedAsync(job, null, TestContext.Current.CancellationToken);

        Assert.True(result.ExitCode == 0, result.Failure);
        long? fewest = File.ReadLines(Path.Combine(Run, "metrics.jsonl")).Min(static line => (long?)JsonNode.Parse(line)!["page_faults"]);
        Assert.InRange(fewest!.Value, 0, 5000);
    }

    private static bool Prefers(JobSpec spec)
    {
        PreparedJob prepared = Planned.Resolve(spec);
        using var model = prepared.Data.CreateModel(prepared.Model);
        return OneDnnMatmul.IsPreferredBy(model);
    }

    private async Task AssertEqualLossesAsync(JobSpec job, string strategy)
    {
        TrainSummary composed = await TrainOnTwoRanksAsync(job with { Strategy = strategy, Unfused = true });
        TrainSummary fused = await TrainOnTwoRanksAsync(job with { Strategy = strategy });

        Assert.Equal(composed.LossHistory, fused.LossHistory, static (a, b) => Math.Abs(a - b) < 1e-4 * a);
        Assert.Equal(composed.TestLoss, fused.TestLoss, 1e-4 * composed.TestLoss);
        Assert.NotEqual(composed.ParameterChecksum, fused.ParameterChecksum);
    }

    private async Task<TrainSummary> TrainOnTwoRanksAsync(JobSpec job)
    {
        await using var cluster = new ThreadCluster(job, 2);
        Assert.All(await cluster.RunAsync(), Assert.Null);
        return TrainSummary.Read(Run)!;
    }

    // Only a worker process switches to oneDNN.
    private async Task<TrainSummary> TrainInTwoProcessesAsync(JobSpec job, string oneDnn)
    {
        JobSpec placed = job with { Workers = 2, RunDirectory = directory.PathOf(oneDnn) };
        var environment = new Dictionary<string, string> { ["SKEIN_ONEDNN"] = oneDnn };
        JobResult result = await NewTaskTests.Runner.RunIsolatedAsync(placed, environment, TestContext.Current.CancellationToken);
        Assert.True(result.ExitCode == 0, result.Failure);
        return TrainSummary.Read(placed.RunDirectory)!;
    }

    private JobSpec CreateLlamaJob(int vocabulary)
    {
        string llama = $$"""
            {"model_type": "llama", "hidden_size": 32, "intermediate_size": 64, "num_hidden_layers": 2, "num_attention_heads": 4,
             "num_key_value_heads": 2, "max_position_embeddings": 80, "vocab_size": {{vocabulary}}}
            """;
        var random = new Random(1);
        string[] lines = [.. Enumerable.Range(0, 500).Select(_ => random.GetString("abc ", 60))];
        return new()
        {
            Workload = TaskSamples.Lines(directory.FullPath, "text.txt", lines),
            Task = "language-model",
            Model = TaskSamples.Lines(directory.FullPath, "config.json", [llama]),
            Context = 80,
            MaxSteps = 4,
            RunDirectory = Run,
        };
    }
}
