using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>A user's model is divided before it reaches its simulated GPUs, and trains as in one process.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class DividedFirstTests : IDisposable
{
    private const int Ranks = 4, Layers = 24, Width = 128;
    private const long WeightBytes = Layers * Width * Width * sizeof(float);

    private readonly string directory;
    private readonly InMemoryDataset data;

    public DividedFirstTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        directory = Directory.CreateTempSubdirectory("skein-divided-").FullName;
        data = new(arange(8 * Width, float32).sin().view(8, Width), arange(8));
    }

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Theory]
    [InlineData("sharded", false)]
    [InlineData("sharded", true)]
    [InlineData("pipeline", false)]
    [InlineData("pipeline", true)]
    [InlineData("tensor", false)]
    [InlineData("tensor", true)]
    public async Task No_device_holds_half_of_the_weights_and_the_model_is_that_of_rank_0(string layout, bool defersInitialization)
    {
        using nn.Module<Tensor, Tensor> whole = Build(seed: 0, defers: false);
        Outcome expected = await TrainAsync(whole, new SingleProcess());
        nn.Module<Tensor, Tensor>[] models = [.. Enumerable.Range(0, Ranks).Select(rank => Build(seed: rank, defersInitialization))];
        GC.Collect();
        GC.WaitForPendingFinalizers();

        (Outcome Outcome, long Peak)[] results = await RankThreads.Run(Ranks, async group =>
        {
            var gpu = new SimulatedGpu(group.Rank);
            long before = gpu.ResetPeak();
            using nn.Module<Tensor, Tensor> model = models[group.Rank];
            DeferredWeights.Move(model, gpu.Device);
            return (await TrainAsync(model, CreateStrategy(layout, group)), gpu.PeakBytes - before);
        });

        Assert.All(results, static rank => Assert.InRange(rank.Peak, WeightBytes / Ranks, WeightBytes / 2));
        Assert.All(results, rank => AssertClose(expected, rank.Outcome));
    }

    [Fact]
    public async Task Frozen_half_precision_shards_resume_from_a_checkpoint_and_can_be_unfrozen()
    {
        float[] expected = await TrainAndUnfreezeAsync(new SingleProcess(), CPU, checkpoints: null);
        var checkpoints = new CheckpointOptions(directory) { EverySteps = 2, Resume = true };
        using nn.Module<Tensor, Tensor> first = Build(seed: 0, defers: false).to(bfloat16);
        await CreateTrainer(first, new SingleProcess(), checkpoints).FitAsync(data, 1);

        float[][] resumed = await RankThreads.Run(
            1, group => TrainAndUnfreezeAsync(new ShardedDataParallel(group), new SimulatedGpu(0).Device, checkpoints));

        Assert.All(expected.Zip(resumed[0]), static loss => Assert.Equal(loss.First, loss.Second, 0.05));
        Assert.True(resumed[0][^1] < resumed[0][0] - 0.2);
    }

    [Fact]
    public async Task An_output_that_is_a_view_of_a_parameter_outlives_its_unit()
    {
        float[][] outputs = await RankThreads.Run(2, static group =>
        {
            using Sequential model = nn.Sequential(new FirstRow(), nn.ReLU());
            DeferredWeights.Move(model, new SimulatedGpu(group.Rank).Device);
            using var strategy = new ShardedDataParallel(group);
            strategy.Attach(model);
            using var noGradient = no_grad();
            return model.call(zeros(1)).cpu().data<float>().ToArray();
        });

        Assert.All(outputs, static output => Assert.Equal([0, 1, 2], output));
    }

    private static void AssertClose(Outcome expected, Outcome actual)
    {
        Assert.Equal(expected.State.Length, actual.State.Length);
        Assert.Equal(expected.Evaluation, actual.Evaluation, 1e-4);
        Assert.InRange(expected.State.Zip(actual.State, static (one, other) => Math.Abs(one - other)).Max(), 0, 1e-5);
    }

    // Only the biases train, so the memory is that of the weights, and every layer still takes part in the backward pass.
    private static nn.Module<Tensor, Tensor> Build(int seed, bool defers)
    {
        return Models.Seeded(seed, () => nn.Sequential(
            Enumerable.Range(0, Layers).Select(nn.Module<Tensor, Tensor> (_) => defers ? DeferredWeights.Create(Layer) : Layer())));

        static Linear Layer()
        {
            Linear layer = nn.Linear(Width, Width);
            nn.init.normal_(layer.weight, 0, 1 / Math.Sqrt(Width));
            layer.weight.requires_grad = false;
            return layer;
        }
    }

    private static Strategy CreateStrategy(string layout, ProcessGroup group)
    {
        if (layout != "tensor") return layout == "sharded" ? new ShardedDataParallel(group) : new PipelineParallel(group);
        IEnumerable<TensorParallelRule> rules = Enumerable.Range(0, Layers)
            .Select(static at => new TensorParallelRule($"{at}", at % 2 == 0 ? TensorParallelKind.Column : TensorParallelKind.Row));
        return new TensorParallel(group, new([.. rules]));
    }

    private static Trainer CreateTrainer(nn.Module<Tensor, Tensor> model, Strategy strategy, CheckpointOptions? checkpoints = null) =>
        new(model, static all => optim.SGD(all, 0.001), static (output, labels) => nn.functional.cross_entropy(output.to(float32), labels))
        {
            Strategy = strategy,
            BatchSize = Ranks,
            Checkpoints = checkpoints,
        };

    private async Task<Outcome> TrainAsync(nn.Module<Tensor, Tensor> model, Strategy strategy)
    {
        using (strategy)
        {
            Trainer trainer = CreateTrainer(model, strategy);
            TrainingReport report = await trainer.FitAsync(data, 2);
            float loss = (float)(await trainer.EvaluateAsync(data)).Loss;
            return new(report.LossHistory, loss, [.. strategy.FullState(model).SelectMany(static entry => Download(entry.Value))], null);
        }

        static float[] Download(Tensor value)
        {
            using Tensor host = HostStaging.ToHost(value);
            return [.. host.data<float>()];
        }
    }

    private async Task<float[]> TrainAndUnfreezeAsync(Strategy strategy, Device device, CheckpointOptions? checkpoints)
    {
        using nn.Module<Tensor, Tensor> model = Build(seed: 0, defers: false).to(bfloat16);
        using (strategy)
        {
            DeferredWeights.Move(model, device);
            await CreateTrainer(model, strategy, checkpoints).FitAsync(data, 2);
            foreach (Parameter parameter in model.parameters()) parameter.requires_grad = true;
            return [.. (await CreateTrainer(model, strategy).FitAsync(data, 10)).LossHistory];
        }
    }

    private sealed class FirstRow : nn.Module<Tensor, Tensor>
    {
        private readonly Parameter rows = new(arange(6, float32).view(2, 3));

        public FirstRow() : base(nameof(FirstRow)) => RegisterComponents();

        public override Tensor forward(Tensor input) => rows[0];
    }
}
