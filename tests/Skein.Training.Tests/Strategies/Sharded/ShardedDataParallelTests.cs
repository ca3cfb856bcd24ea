using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

[Trait("Kind", "Native")]
public class ShardedDataParallelTests
{
    private sealed record Outcome(IReadOnlyList<float> Losses, float[] Parameters, EvaluationReport Evaluation, double? Norm);

    // The steps go past the end of an epoch even with batches of 7.
    private static async Task<Outcome> Train(
        Strategy strategy, Func<nn.Module<Tensor, Tensor>> make, int steps = 17, int batch = 24, int accumulation = 1, double? clip = null,
        ScalarType type = ScalarType.Float32)
    {
        using (strategy)
        {
            using InMemoryDataset data = Models.Data(count: 100);
            using nn.Module<Tensor, Tensor> model = Models.Seeded(1, () => make().to(type));
            double? norm = null;
            var trainer = new Trainer(model, static parameters => optim.AdamW(parameters, 0.01), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = batch,
                MaxSteps = steps,
                GradientAccumulation = accumulation,
                MaxGradientNorm = clip,
                Seed = 3,
                StepCompleted = step => norm ??= step.GradientNorm,
            };
            TrainingReport report = await trainer.FitAsync(data, epochs: 1000);
            EvaluationReport evaluation = await trainer.EvaluateAsync(data);
            float[] parameters = [.. strategy.FullParameters(model)
                .SelectMany(static entry => entry.Value.detach().to(ScalarType.Float32).data<float>().ToArray())];
            trainer.Optimizer!.Dispose();
            return new Outcome(report.LossHistory, parameters, evaluation, norm);
        }
    }

    private static Task<Outcome[]> TrainRanks(
        int ranks, ShardedOptions options, Func<nn.Module<Tensor, Tensor>> make, int batch = 24, int accumulation = 1,
        double? clip = null) =>
        RankThreads.Run(ranks, group =>
            Train(new ShardedDataParallel(group, options), make, batch: batch, accumulation: accumulation, clip: clip));

    private static void AssertSame(Outcome single, Outcome[] ranks, double relative = 1e-5)
    {
        Models.AssertClose(single.Losses, ranks[0].Losses, relative, 1e-6);
        Models.AssertClose(single.Parameters, ranks[0].Parameters, 1e-3, 1e-4);
        Assert.Equal(single.Evaluation.Loss, ranks[0].Evaluation.Loss, 1e-4);
        Assert.All(ranks, rank => Assert.Equal(ranks[0].Parameters, rank.Parameters));
        Assert.All(ranks, rank => Assert.Equal(ranks[0].Losses, rank.Losses));
    }

    public static TheoryData<ZeroStage, int, bool> Cases
    {
        get
        {
            var cases = new TheoryData<ZeroStage, int, bool>();
            foreach (ZeroStage stage in Enum.GetValues<ZeroStage>())
            {
                foreach (int ranks in (int[])[1, 2, 3, 4]) cases.Add(stage, ranks, ranks % 2 == 0);
            }

            return cases;
        }
    }

    [Theory]
    [MemberData(nameof(Cases))]
    [Trait("Tier", "Full")]
    public async Task Every_stage_trains_as_one_process_does(ZeroStage stage, int ranks, bool overlap)
    {
        Outcome single = await Baseline.OnceAsync(() => Train(new SingleProcess(), static () => Models.Mlp()));
        AssertSame(single, await TrainRanks(ranks, new ShardedOptions { Stage = stage, Overlap = overlap }, static () => Models.Mlp()));
    }

    [Theory]
    [InlineData(ZeroStage.OptimizerState)]
    [InlineData(ZeroStage.Gradients)]
    [InlineData(ZeroStage.Parameters)]
    [Trait("Tier", "Full")]
    public async Task Micro_batches_that_some_ranks_have_fewer_of_change_nothing(ZeroStage stage)
    {
        // 100 = 14 * 7 + 2: three ranks have 3, 2 and 2 samples of a step, and the last step has none for the third.
        Outcome single = await Baseline.OnceAsync(() => Train(new SingleProcess(), static () => Models.Mlp(), batch: 7));
        AssertSame(single, await TrainRanks(3, new ShardedOptions { Stage = stage }, static () => Models.Mlp(), batch: 7, accumulation: 3));
    }

    [Theory]
    [InlineData(ZeroStage.OptimizerState)]
    [InlineData(ZeroStage.Parameters)]
    [Trait("Tier", "Full")]
    public async Task Clipping_sees_the_norm_of_the_whole_model(ZeroStage stage)
    {
        Outcome single = await Baseline.OnceAsync(() => Train(new SingleProcess(), static () => Models.Mlp(), clip: 0.05));
        Outcome[] ranks = await TrainRanks(3, new ShardedOptions { Stage = stage }, static () => Models.Mlp(), clip: 0.05);
        AssertSame(single, ranks);
        Assert.Equal(single.Norm!.Value, ranks[0].Norm!.Value, 1e-6);
    }

    [Theory]
    [InlineData(ZeroStage.OptimizerState, 1)]
    [InlineData(ZeroStage.Gradients, 2)]
    [InlineData(ZeroStage.Parameters, 3)]
    [Trait("Tier", "Full")]
    public async Task Tied_and_own_parameters_of_the_model_are_divided_too(ZeroStage stage, int ranks)
    {
        Outcome single = await Baseline.OnceAsync(() => Train(new SingleProcess(), static () => new TiedLayers()));
        AssertSame(single, await TrainRanks(ranks, new ShardedOptions { Stage = stage, Overlap = true }, static () => new TiedLayers()));
    }

    [Theory]
    [InlineData(ZeroStage.Gradients)]
    [InlineData(ZeroStage.Parameters)]
    [Trait("Tier", "Full")]
    public async Task Half_precision_has_shards_in_single_precision(ZeroStage stage)
    {
        Outcome single = await Baseline.OnceAsync(() => TrainInHalf(new SingleProcess()));
        Outcome[] ranks = await RankThreads.Run(2, group => TrainInHalf(new ShardedDataParallel(group, new() { Stage = stage })));
        Assert.Equal(ranks[0].Parameters, ranks[1].Parameters);
        // Gradients of half batches are rounded to 8 bits each.
        Models.AssertClose(single.Losses, ranks[0].Losses, 0.02, 0.01);
        // It learns: with updates rounded to 8 bits it would stand still below a step of 1/256 of the value.
        Assert.True(single.Losses[^1] < 0.5 * single.Losses[0], $"from {single.Losses[0]} to {single.Losses[^1]}");

        static Task<Outcome> TrainInHalf(Strategy strategy) =>
            Train(strategy, static () => Models.Mlp(), steps: 50, type: ScalarType.BFloat16);
    }

    [Theory]
    [InlineData(ZeroStage.OptimizerState, 1, 0)]
    [InlineData(ZeroStage.Gradients, 1, 0)]
    [InlineData(ZeroStage.Parameters, 2, 1)]
    [Trait("Tier", "Full")]
    public async Task A_step_sends_what_the_paper_says(ZeroStage stage, int gathers, int extra)
    {
        // Two ranks send half of a unit to each other in an all-gather and in a reduce-scatter (Rajbhandari et al. 2020, section 7).
        const int Ranks = 2, Steps = 3;
        (long sent, long length)[] ranks = await RankThreads.Run(Ranks, async group =>
        {
            using var strategy = new ShardedDataParallel(group, new ShardedOptions { Stage = stage, Overlap = false });
            using InMemoryDataset data = Models.Data(count: 96);
            using nn.Module<Tensor, Tensor> model = Models.Seeded(
                1, static () => nn.Sequential(nn.Linear(20, 512), nn.Tanh(), nn.Linear(512, 512), nn.Tanh(), nn.Linear(512, 5)));
            long count = model.parameters().Sum(static parameter => parameter.numel());
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = 1,
            };
            await trainer.FitAsync(data);
            long before = group.BytesSent;
            var more = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
                MaxSteps = Steps,
            };
            await more.FitAsync(data);
            return (group.BytesSent - before, count);
        });
        // The last unit is not gathered again for the backward pass.
        double half = ranks[0].length * sizeof(float) / 2.0;
        double last = (512 * 5 + 5) * sizeof(float) / 2.0 * extra;
        Assert.InRange(ranks[0].sent / (double)Steps, (half * (gathers + 1)) - last, ((half * (gathers + 1)) - last) * 1.02);
    }

    [Fact]
    public async Task A_model_whose_stage_3_strategy_was_disposed_is_refused_by_the_next()
    {
        await RankThreads.Run(2, group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using (var first = new ShardedDataParallel(group)) first.Attach(model);
            foreach (string kind in Strategies.All)
            {
                using Strategy next = Strategies.Create(kind, group);
                Assert.StartsWith(
                    "the parameter '0.weight' has no values", Assert.Throws<InvalidOperationException>(() => next.Attach(model)).Message,
                    StringComparison.Ordinal);
            }

            return true;
        });
    }

    [Fact]
    public async Task After_the_strategy_a_stage_2_model_stands_for_itself()
    {
        float[][] ranks = await RankThreads.Run(2, group =>
        {
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            float[] before = Models.Parameters(model);
            var strategy = new ShardedDataParallel(group, new ShardedOptions { Stage = ZeroStage.Gradients });
            strategy.Attach(model);
            strategy.Dispose();
            Assert.Equal(before, Models.Parameters(model));
            return before;
        });
        Assert.Equal(ranks[0], ranks[1]);
    }

    private sealed class TiedLayers : nn.Module<Tensor, Tensor>, ILayeredModel
    {
        private readonly ModuleList<nn.Module<Tensor, Tensor>> layers;

        public TiedLayers()
            : base(nameof(TiedLayers))
        {
            Linear first = nn.Linear(20, 20), last = nn.Linear(20, 20);
            last.weight = first.weight;
            layers = [first, nn.Sequential(nn.Tanh(), nn.Linear(20, 20), nn.Tanh()), last, nn.Linear(20, 5)];
            RegisterComponents();
        }

        public ModuleList<nn.Module<Tensor, Tensor>> Layers => layers;

        public override Tensor forward(Tensor input) => layers.Aggregate(input, static (value, layer) => layer.call(value));
    }
}
