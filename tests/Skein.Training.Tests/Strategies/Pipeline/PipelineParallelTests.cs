using Skein.Training.Data;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Pipeline;

[Trait("Tier", "Full")]
public class PipelineParallelTests
{
    private sealed record Outcome(
        IReadOnlyList<float> Losses, (string Name, float[] Values)[] Parameters, EvaluationReport Evaluation, long OwnParameters);

    // The steps go past the short batch that ends the first epoch.
    private static async Task<Outcome> Train(
        Strategy strategy, Func<nn.Module<Tensor, Tensor>> make, int microBatches = 1, double? clip = null, int batch = 24,
        Func<InMemoryDataset>? samples = null, int steps = 7)
    {
        using (strategy)
        {
            using InMemoryDataset data = (samples ?? (static () => Models.Data(count: 100)))();
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, make);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = batch,
                MaxSteps = steps,
                GradientAccumulation = microBatches,
                MaxGradientNorm = clip,
                Seed = 3,
            };
            TrainingReport report = await trainer.FitAsync(data, epochs: 1000);
            using optim.Optimizer? optimizer = trainer.Optimizer;
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            using var scope = NewDisposeScope();
            return new Outcome(
                report.LossHistory,
                [.. strategy.FullParameters(model).Select(static entry => (entry.Name, entry.Value.detach().data<float>().ToArray()))],
                evaluation,
                model.parameters().Sum(static parameter => parameter.numel()));
        }
    }

    private static void AssertEqual(Outcome expected, Outcome[] ranks)
    {
        foreach (Outcome rank in ranks)
        {
            Models.AssertClose(expected.Losses, rank.Losses, 1e-5);
            Assert.Equal(ranks[0].Losses, rank.Losses);
            Assert.Equal(expected.Parameters.Select(static entry => entry.Name), rank.Parameters.Select(static entry => entry.Name));
            for (int i = 0; i < expected.Parameters.Length; i++)
            {
                Models.AssertClose(expected.Parameters[i].Values, rank.Parameters[i].Values, 1e-4, 1e-6);
                Assert.Equal(ranks[0].Parameters[i].Values, rank.Parameters[i].Values);
            }

            Assert.Equal(expected.Evaluation.Loss, rank.Evaluation.Loss, 1e-5);
            Assert.Equal(expected.Evaluation.Accuracy, rank.Evaluation.Accuracy);
            Assert.Equal(100, rank.Evaluation.Samples);
        }
    }

    private static PipelineOptions With(string schedule) => new() { Schedule = PipelineSchedule.Parse(schedule) };

    [Theory]
    [InlineData("gpipe", 2, 4)]
    [InlineData("gpipe", 4, 5)]
    [InlineData("1f1b", 2, 3)]
    [InlineData("1f1b", 3, 8)]
    [InlineData("1f1b", 4, 2)]
    [InlineData("interleaved:2", 2, 5)]
    [InlineData("interleaved:2", 3, 4)]
    [InlineData("interleaved:3", 2, 1)]
    [InlineData("zero-bubble", 1, 2)]
    [InlineData("zero-bubble", 2, 7)]
    [InlineData("zero-bubble", 3, 2)]
    [InlineData("zero-bubble", 4, 6)]
    public async Task Every_schedule_equals_one_process(string schedule, int stages, int microBatches)
    {
        // Batches of 24 with a tail of 4: micro-batches of different sizes, and fewer of them at the end of an epoch.
        Outcome expected = await Baseline.OnceAsync(() => Train(new SingleProcess(), LayeredModels.Mlp));
        AssertEqual(expected, await RankThreads.Run(
            stages, group => Train(new PipelineParallel(group, With(schedule)), LayeredModels.Mlp, microBatches)));
    }

    [Theory]
    [InlineData("interleaved:2", 4, 6)]
    [InlineData("zero-bubble", 3, 6)]
    public async Task Layers_of_several_modules_and_the_norm_of_the_whole_gradient_equal_one_process(
        string schedule, int stages, int microBatches)
    {
        Outcome expected = await Baseline.OnceAsync(() => Train(new SingleProcess(), LayeredModels.Deep, clip: 0.05));
        AssertEqual(expected, await RankThreads.Run(
            stages, group => Train(new PipelineParallel(group, With(schedule)), LayeredModels.Deep, microBatches, clip: 0.05)));
    }

    [Theory]
    [InlineData("1f1b", 2)]
    [InlineData("1f1b", 1)]
    [InlineData("zero-bubble", 3)]
    [InlineData("interleaved:2", 2)]
    public async Task A_weight_that_two_layers_share_equals_one_process(string schedule, int stages)
    {
        Outcome expected =
            await Baseline.OnceAsync(() => Train(new SingleProcess(), LayeredModels.Tied, clip: 0.5, samples: LayeredModels.Tokens));
        AssertEqual(expected, await RankThreads.Run(stages, group =>
            Train(new PipelineParallel(group, With(schedule)), LayeredModels.Tied, 4, clip: 0.5, samples: LayeredModels.Tokens)));
    }

    [Theory]
    [InlineData("1f1b", 24)]
    [InlineData("interleaved:2", 24)]
    [InlineData("zero-bubble", 33)]
    public async Task Pipelines_in_a_mesh_with_data_parallel_equal_one_process(string schedule, int batch)
    {
        // Batches of 33 of 100 samples leave one, so that one of two pipelines has none.
        Outcome expected = await Baseline.OnceAsync(
            () => Train(new SingleProcess(), LayeredModels.Tied, clip: 0.5, batch: batch, samples: LayeredModels.Tokens), batch);
        AssertEqual(expected, await RankThreads.Run(4, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 2));
            return await Train(
                new PipelineParallel(mesh[MeshShape.Pipeline], With(schedule), new DataParallel(mesh[MeshShape.Data])),
                LayeredModels.Tied, 3, clip: 0.5, batch: batch, samples: LayeredModels.Tokens);
        }));
    }

    [Theory]
    [InlineData("gpipe", 24)]
    [InlineData("1f1b", 33)]
    [InlineData("interleaved:2", 24)]
    [InlineData("zero-bubble", 33)]
    public async Task Pipelines_whose_stages_are_sharded_equal_one_process(string schedule, int batch)
    {
        await Check(LayeredModels.Tied, LayeredModels.Tokens);
        // Layers that are replaced for zero-bubble as a whole.
        await Check(LayeredModels.Mlp, static () => Models.Data(count: 100));

        async Task Check(Func<nn.Module<Tensor, Tensor>> make, Func<InMemoryDataset> samples)
        {
            Outcome expected =
                await Baseline.OnceAsync(() => Train(new SingleProcess(), make, clip: 0.5, batch: batch, samples: samples), (make, batch));
            AssertEqual(expected, await RankThreads.Run(4, async group =>
            {
                await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 2));
                var copies = new ShardedDataParallel(mesh[MeshShape.Data], new ShardedOptions { Stage = ZeroStage.Parameters });
                return await Train(
                    new PipelineParallel(mesh[MeshShape.Pipeline], With(schedule), copies), make, 3, clip: 0.5, batch: batch,
                    samples: samples);
            }));
        }
    }

    [Theory]
    [InlineData("gpipe")]
    [InlineData("1f1b")]
    public async Task Where_a_model_is_cut_changes_no_bit(string schedule)
    {
        Outcome expected = await Baseline.OnceAsync(() => Train(new SingleProcess(), LayeredModels.Mlp, microBatches: 3));
        foreach (int[] cut in (int[][])[[1, 6], [4, 3], [6, 1]])
        {
            Outcome[] ranks = await RankThreads.Run(2, group =>
                Train(new PipelineParallel(group, With(schedule) with { LayersPerChunk = cut }), LayeredModels.Mlp, microBatches: 3));
            Assert.Equal(expected.Losses, ranks[0].Losses);
            Assert.Equal(
                expected.Parameters.Select(static entry => entry.Values), ranks[1].Parameters.Select(static entry => entry.Values));
        }
    }

    [Fact]
    public async Task Twice_the_same_run_is_bitwise_the_same_and_each_rank_keeps_its_layers_only()
    {
        Outcome[][] runs = [await Run(), await Run()];
        for (int i = 0; i < runs[0][0].Parameters.Length; i++)
        {
            Assert.Equal(runs[0][0].Parameters[i].Values, runs[1][2].Parameters[i].Values);
        }

        long whole = runs[0][0].Parameters.Sum(static entry => (long)entry.Values.Length);
        Assert.Equal(whole, runs[0].Sum(static rank => rank.OwnParameters));
        Assert.All(runs[0], rank => Assert.InRange(rank.OwnParameters, 1, whole / 2));

        static Task<Outcome[]> Run() => RankThreads.Run(
            4, group => Train(new PipelineParallel(group, With("zero-bubble")), LayeredModels.Deep, microBatches: 5, steps: 10));
    }

    [Fact]
    public async Task Measured_costs_and_recomputed_layers_equal_one_process()
    {
        Outcome expected = await Train(new SingleProcess(), LayeredModels.Deep);
        using Tensor sample = zeros(6, 20);
        AssertEqual(expected, await RankThreads.Run(4, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 2));
            var options =
                new PipelineOptions { Schedule = PipelineSchedule.ZeroBubble, Balance = PipelineBalance.Profiled, Sample = sample };
            return await Train(new PipelineParallel(mesh[MeshShape.Pipeline], options, new DataParallel(mesh[MeshShape.Data])), static () =>
            {
                nn.Module<Tensor, Tensor> model = LayeredModels.Deep();
                ActivationCheckpointing.Apply(model);
                return model;
            }, microBatches: 4);
        }));
    }

    [Fact]
    public async Task Values_are_gathered_in_the_order_of_the_mesh()
    {
        double[][][] all = await RankThreads.Run(6, async group =>
        {
            await using DeviceMesh mesh = await DeviceMesh.CreateAsync(group, new MeshShape(data: 2, pipeline: 3));
            using var strategy = new PipelineParallel(mesh[MeshShape.Pipeline], null, new DataParallel(mesh[MeshShape.Data]));
            return strategy.Gather([group.Rank, -group.Rank]);
        });
        Assert.All(all, static rank => Assert.Equal(Enumerable.Range(0, 6).Select(static other => new double[] { other, -other }), rank));
    }

    [Theory]
    [InlineData("1f1b", false)]
    [InlineData("zero-bubble", true)]
    public async Task Steps_leave_no_tensor_behind(string schedule, bool recompute)
    {
        long[][] counts = await RankThreads.Run(2, async group =>
        {
            using InMemoryDataset data = LayeredModels.Tokens();
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, LayeredModels.Tied);
            if (recompute) ActivationCheckpointing.Apply(model);
            using var strategy = new PipelineParallel(group, With(schedule));
            var counts = new List<long>();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                GradientAccumulation = 4,
                MaxGradientNorm = 1,
                MaxSteps = 30,
                StepCompleted = info =>
                {
                    if (info.Step is not (10 or 30)) return;
                    group.Barrier();
                    counts.Add(LiveTensors());
                    group.Barrier();
                },
            };
            await trainer.FitAsync(data, 1000);
            return counts.ToArray();
        });
        Assert.InRange(counts[0][1], 0, counts[0][0]); // fewer where an earlier test left some to a finalizer
    }

    private static long LiveTensors()
    {
        ProcessMemory.CollectGarbage();
        return Tensor.TotalCount;
    }
}
