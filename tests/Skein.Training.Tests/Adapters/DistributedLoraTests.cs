using System.Numerics.Tensors;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Elastic;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Training.Tests;

public sealed class DistributedLoraTests : IDisposable
{
    private static readonly LoraOptions Options = new() { Rank = 2, Trainable = ["4"] };

    private readonly string directory = Directory.CreateTempSubdirectory("skein-lora-").FullName;
    private readonly InMemoryDataset data = Models.Data();

    public static TheoryData<string> Exact => [.. Strategies.Exact, "zero-bubble", "recomputed"];

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [Trait("Tier", "Full")]
    [MemberData(nameof(Exact))]
    public async Task Training_adapters_equals_one_process(string kind)
    {
        Outcome expected = await Baseline.OnceAsync(() => TrainAsync(null, "single", steps: 14));
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, kind, steps: 14));
        Assert.True(expected.Losses[^1] < expected.Losses[0]);
        Models.AssertClose(expected.Losses, ranks[0].Losses, 1e-5);
        Models.AssertClose(expected.Merged, ranks[0].Merged, 1e-4, 1e-5);
        Assert.Equal(ranks[0].Merged, ranks[1].Merged);
    }

    [Theory]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task Ranks_that_drift_apart_end_with_the_same_adapters(string kind)
    {
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, kind, steps: 6));
        Assert.Equal(ranks[0].Merged, ranks[1].Merged);

        // They have learned: the result is much nearer to that of one process than the untrained model is.
        using nn.Module<Tensor, Tensor> untrained = Models.Mlp();
        float[] start = [.. untrained.state_dict().SelectMany(static one => one.Value.data<float>().ToArray())];
        float[] expected = (await TrainAsync(null, "single", steps: 6)).Merged;
        Assert.InRange(TensorPrimitives.Distance(expected, ranks[0].Merged) / TensorPrimitives.Distance(expected, start), 0, 0.5);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero1")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    [Trait("Tier", "Full")]
    public async Task A_checkpoint_holds_only_what_is_trained_and_resumes_on_another_world_size(string kind)
    {
        Outcome expected = await TrainAsync(null, "single", steps: 12);
        await RankThreads.Run(2, group => TrainAsync(group, kind, steps: 4, saves: true));
        Checkpoint saved = Checkpoint.Open(new FolderStorage(directory));
        Assert.Equal(["0.lora.A", "0.lora.B", "2.lora.A", "2.lora.B", "4.bias", "4.weight"], saved.ModelNames.Order());
        Assert.DoesNotContain(saved.Index.Tensors, static tensor => tensor.Name.Contains("0.weight", StringComparison.Ordinal));

        await RankThreads.Run(3, group => TrainAsync(group, "zero2", steps: 8, saves: true));
        Outcome resumed = await TrainAsync(null, "single", steps: 12, saves: true);
        Models.AssertClose(expected.Merged, resumed.Merged, 1e-4, 1e-5);
    }

    [Theory]
    [InlineData("base model")]
    [InlineData("alpha")]
    public async Task Resuming_is_refused_after_a_change_of(string what)
    {
        await TrainAsync(null, "single", steps: 4, saves: true);
        LoraOptions? other = what == "alpha" ? Options with { Alpha = 1 } : null;
        var error = await Assert.ThrowsAsync<InvalidDataException>(
            () => TrainAsync(null, "single", steps: 8, saves: true, changesBase: other is null, options: other));
        Assert.Contains(what, error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    public async Task Ranks_with_different_base_models_are_refused(string kind) => await RankThreads.Run(2, async group =>
    {
        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => TrainAsync(group, kind, 1, changesBase: group.Rank == 1));
        Assert.Contains("0.weight", error.Message, StringComparison.Ordinal);
        return 0;
    });

    [Fact]
    public async Task Only_adapters_are_sent()
    {
        long[] sent = await RankThreads.Run(2, async group =>
        {
            using var model = Models.Seeded(1, static () => nn.Sequential(nn.Linear(20, 512), nn.Linear(512, 512), nn.Linear(512, 5)));
            // Adapters that differ have to be broadcast.
            Lora.Apply(model, new LoraOptions { Rank = 1, Seed = group.Rank });
            using var strategy = new DataParallel(group, new DataParallelOptions { Overlap = false });
            await new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy) { Strategy = strategy }
                .FitAsync(data);
            return group.BytesSent;
        });
        Assert.All(sent, static bytes => Assert.InRange(bytes, 1, 512 * 512 * sizeof(float) / 10));
    }

    [Theory]
    [Trait("Tier", "Full")]
    [InlineData("ddp")]
    [InlineData("zero3")]
    public async Task An_elastic_job_recovers_its_adapters(string kind)
    {
        Outcome expected = await TrainAsync(null, "single", steps: 12);
        await using var job = new ThreadJob(2, new ElasticSize(1, 2));
        TrainingReport[] reports = await job.RunAsync(
            async place =>
            {
                await using var elastic = new ElasticTrainer<(Tensor, Tensor)>(group => Create(group, place.Rank == 1), place)
                {
                    Redundancy = kind == "ddp" ? null : new Redundancy(1) { EverySteps = 1 },
                };
                TrainingReport report = await elastic.FitAsync(data, 3);
                Assert.DoesNotContain(elastic.Trainer!.State(), static part => part.Parameter == "0.weight");
                return report;
            },
            restarts: false);
        Models.AssertClose(expected.Losses, Assert.Single(reports).LossHistory, 1e-5);

        Trainer Create(ProcessGroup group, bool dies)
        {
            nn.Module<Tensor, Tensor> model = Models.Mlp();
            Lora.Apply(model, Options);
            return new Trainer(model, Optimizer, Models.CrossEntropy)
            {
                Strategy = Strategies.Create(kind, group),
                BatchSize = 24,
                MaxGradientNorm = 0.5,
                StepCompleted = step =>
                {
                    if (dies && step.Step == 6) throw new ThreadJob.Death();
                },
            };
        }
    }

    [Fact]
    public async Task Tensor_parallelism_is_refused() =>
        await RankThreads.Run(2, group => Assert.ThrowsAsync<NotSupportedException>(() => TrainAsync(group, "tensor", 1)));

    [Fact]
    public async Task A_pipeline_gives_every_stage_something_to_train()
    {
        IReadOnlyList<int>[] splits = await RankThreads.Run(2, group =>
        {
            using var model = Models.Seeded(1, static () => nn.Sequential(nn.Linear(2, 2), nn.Linear(2, 2), nn.Linear(2, 999)));
            Lora.Apply(model, new LoraOptions { Targets = ["0", "1"] });
            using var strategy = new PipelineParallel(group);
            strategy.Attach(model);
            return strategy.LayersPerChunk;
        });
        Assert.Equal([1, 2], splits[0]);
    }

    private static SGD Optimizer(OptimizedParameters parameters) => optim.SGD(parameters, 0.1, 0.5, weight_decay: 0.01);

    private async Task<Outcome> TrainAsync(
        ProcessGroup? group, string kind, int steps, bool saves = false, bool changesBase = false, LoraOptions? options = null)
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        if (changesBase) using (no_grad()) model.parameters().First()[3, 4].add_(1e-6);
        Lora.Apply(model, options ?? Options);
        if (kind == "recomputed") ActivationCheckpointing.Apply(model);
        using Strategy strategy = kind switch
        {
            "single" => new SingleProcess(),
            "zero-bubble" => new PipelineParallel(group!, new PipelineOptions { Schedule = PipelineSchedule.ZeroBubble }),
            "tensor" => new TensorParallel(group!, new TensorParallelPlan([])),
            _ => Strategies.Create(kind == "recomputed" ? "zero3" : kind, group!),
        };
        var trainer = new Trainer(model, Optimizer, Models.CrossEntropy)
        {
            Strategy = strategy,
            BatchSize = 24,
            GradientAccumulation = kind is "single" or "overlap" ? 1 : 2,
            MaxGradientNorm = 0.5,
            MaxSteps = steps,
            Checkpoints = saves ? new(directory) { EverySteps = 4, Resume = true } : null,
        };
        TrainingReport report = await trainer.FitAsync(data, epochs: 20);
        float[] merged =
            [.. Lora.MergedState(model, strategy.FullState(model)).SelectMany(static one => one.Value.data<float>().ToArray())];
        return new Outcome(report.LossHistory, merged);
    }

    private sealed record Outcome(IReadOnlyList<float> Losses, float[] Merged);
}
