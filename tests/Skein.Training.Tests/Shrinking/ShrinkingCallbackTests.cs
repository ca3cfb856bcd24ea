using Skein.Collectives;
using Skein.Training.Data;
using Skein.Training.Models;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Tier", "Full")]
public sealed class ShrinkingCallbackTests : IDisposable
{
    private const int Steps = 8;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-shrinking-").FullName;
    private readonly InMemoryDataset data = new(Noise(1, 32, 6), Noise(2, 32, 4));

    public static TheoryData<string> Lockstep => ["ddp", "zero1", "zero3", "pipeline", "zero-bubble", "tensor"];

    public void Dispose()
    {
        data.Dispose();
        Directory.Delete(directory, recursive: true);
    }

    [Fact]
    public void Rounding_uses_int8_levels_and_passes_gradients_straight_through()
    {
        using var scope = NewDisposeScope();
        Tensor weight = tensor([0.63f, 0.014f, -0.4f, 63f], [2, 2], requires_grad: true);
        Tensor input = tensor([-2f, 0.126f, 1f, 3f], requires_grad: true);
        (Tensor roundedWeight, Tensor roundedInput) = (FakeQuantization.Weight(weight), FakeQuantization.Activation(input, new(-0.55f, 2)));
        (roundedWeight.sum() + roundedInput.sum()).backward();
        Assert.True(roundedWeight.allclose(tensor([0.63f, 0.01f, 0, 63], [2, 2]), atol: 1e-6));
        Assert.True(roundedInput.allclose(tensor([-0.55f, 0.13f, 1, 2]), atol: 1e-6));
        Assert.Equal([1f, 1, 1, 1], weight.grad!.data<float>().ToArray());
        Assert.Equal([0f, 1, 1, 0], input.grad!.data<float>().ToArray());
    }

    [Fact]
    public async Task A_convolution_computes_with_rounded_weights_during_the_fit_only()
    {
        using var model = nn.Sequential(nn.Conv1d(1, 1, 2, bias: false), nn.Flatten());
        using (no_grad()) model.parameters().Single().copy_(tensor([63f, 0.4f], [1, 1, 2]));
        using var samples = new InMemoryDataset(tensor([0f, 2], [1, 1, 2]), zeros(1, 1));
        var quantization = new QuantizationAwareTraining();
        List<double> losses = [];
        var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), static (output, _) => output.sum())
        {
            BatchSize = 1,
            Callbacks = [quantization],
            StepCompleted = step => losses.Add(step.Loss),
        };
        await trainer.FitAsync(samples);
        Assert.Equal([0.0], losses);
        Assert.Equal(new ActivationRange(0, 2), quantization.Ranges["0"]);
        Assert.Equal(2 * (0.4 - (0.1 * 2)), model.call(tensor([0f, 2], [1, 1, 2])).item<float>(), 1e-6);
    }

    [Theory]
    [MemberData(nameof(Lockstep))]
    public async Task Quantization_aware_training_equals_one_process(string kind)
    {
        Outcome expected = await TrainAsync(null, "single", quantizes: true);
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, kind, quantizes: true));
        Assert.Equal(["0", "2", "4", "6"], expected.Ranges.Keys);
        Assert.True(Distance(expected.Weights, (await TrainAsync(null, "single")).Weights) > 1e-4);
        Assert.Equal(ranks[0].Ranges, ranks[1].Ranges);
        Assert.InRange(Distance(expected.Weights, ranks[1].Weights), 0, 1e-5);
        Assert.All(expected.Ranges, layer => Assert.Equal(layer.Value.Maximum, ranks[1].Ranges[layer.Key].Maximum, 1e-5));
    }

    [Fact]
    public async Task Ranks_of_local_sgd_end_with_the_same_ranges()
    {
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, "local", quantizes: true));
        Assert.Equal(4, ranks[0].Ranges.Count);
        Assert.Equal(ranks[0].Ranges, ranks[1].Ranges);
    }

    [Theory]
    [MemberData(nameof(Lockstep))]
    public async Task Gradual_pruning_equals_one_process(string kind)
    {
        Outcome expected = await TrainAsync(null, "single", prunes: true);
        Outcome[] ranks = await RankThreads.Run(2, group => TrainAsync(group, kind, prunes: true));
        Assert.Equal(ranks[0].Weights, ranks[1].Weights);
        Assert.Equal((48 + 64 + 64 + 32) * 3 / 4, ranks[0].Weights.Count(static weight => weight == 0));
        Assert.InRange(Distance(expected.Weights, ranks[0].Weights), 0, 1e-5);
    }

    [Fact]
    public async Task Sparsity_follows_the_cubic_schedule()
    {
        Outcome outcome = await TrainAsync(null, "single", prunes: true);
        Assert.Equal([0.75 * 37 / 64, 0.75 * 56 / 64, 0.75 * 63 / 64, 0.75], outcome.Sparsities);
    }

    [Fact]
    public async Task Gradual_pruning_refuses_ranks_that_drift_apart() => await RankThreads.Run(2, group =>
        Assert.ThrowsAsync<NotSupportedException>(() => TrainAsync(group, "local", prunes: true)));

    [Fact]
    public async Task A_checkpoint_resumes_ranges_and_masks_on_another_world_size()
    {
        Outcome expected = await TrainAsync(null, "single", quantizes: true, prunes: true);
        await RankThreads.Run(2, group => TrainAsync(group, "zero3", quantizes: true, prunes: true, savesAfter: 5));
        Outcome resumed = await TrainAsync(null, "single", quantizes: true, prunes: true, savesAfter: Steps);
        Assert.Single(resumed.Sparsities);
        Assert.InRange(Distance(expected.Weights, resumed.Weights), 0, 1e-5);
        Assert.Equal(expected.Ranges["4"].Maximum, resumed.Ranges["4"].Maximum, 1e-5);
    }

    private static Tensor Noise(int seed, params long[] shape) => randn(shape, generator: new Generator((ulong)seed));

    private static float Distance(float[] first, float[] second) => first.Zip(second, static (a, b) => Math.Abs(a - b)).Max();

    private async Task<Outcome> TrainAsync(
        ProcessGroup? group, string kind, bool quantizes = false, bool prunes = false, int? savesAfter = null)
    {
        using var model =
            nn.Sequential(nn.Linear(6, 8), nn.ReLU(), nn.Linear(8, 8), nn.ReLU(), nn.Linear(8, 8), nn.ReLU(), nn.Linear(8, 4));
        using (no_grad())
        {
            foreach ((int index, Tensor parameter) in model.parameters().Index()) parameter.copy_(Noise(10 + index, parameter.shape) / 2);
        }

        using Strategy strategy = kind switch
        {
            "ddp" => new DataParallel(group!),
            "zero1" => new ShardedDataParallel(group!, new ShardedOptions { Stage = ZeroStage.OptimizerState }),
            "zero3" => new ShardedDataParallel(group!, new ShardedOptions { Stage = ZeroStage.Parameters }),
            "pipeline" => new PipelineParallel(group!, new PipelineOptions()),
            "zero-bubble" => new PipelineParallel(group!, new PipelineOptions { Schedule = PipelineSchedule.ZeroBubble }),
            "tensor" => new TensorParallel(group!, TensorParallelPlan.Mlp(model)),
            "local" => new LocalSgd(group!, new LocalSgdOptions()),
            _ => new SingleProcess(),
        };
        var quantization = new QuantizationAwareTraining();
        using var pruning = new GradualPruning(0.75) { StartStep = 2, EndStep = 6 };
        List<double> sparsities = [];
        var trainer = new Trainer(
            model, static parameters => optim.SGD(parameters, 0.05, 0.5), static (a, b) => nn.functional.mse_loss(a, b))
        {
            Strategy = strategy,
            BatchSize = 8,
            GradientAccumulation = 2,
            MaxSteps = savesAfter ?? Steps,
            Checkpoints = savesAfter is null ? null : new(directory) { EverySteps = 5, Resume = true },
            Callbacks =
                [.. new ITrainerCallback?[] { quantizes ? quantization : null, prunes ? pruning : null }.OfType<ITrainerCallback>()],
            StepCompleted = step =>
                sparsities.AddRange(step.Metrics.Where(static one => one.Key == "sparsity").Select(static one => one.Value)),
        };
        await trainer.FitAsync(data, epochs: 2);
        float[] weights = [.. strategy.FullParameters(model).SelectMany(static one => one.Value.data<float>().ToArray())];
        return new Outcome(weights, quantization.Ranges, sparsities);
    }

    private sealed record Outcome(float[] Weights, IReadOnlyDictionary<string, ActivationRange> Ranges, List<double> Sparsities);
}
