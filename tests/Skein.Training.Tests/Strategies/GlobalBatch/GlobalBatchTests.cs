using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Strategies.GlobalBatch;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;
using Samples = (TorchSharp.torch.Tensor Features, TorchSharp.torch.Tensor Labels);

namespace Skein.Training.Tests;

/// <summary>
/// Ranks that step independently keep the weights and the clipping of one process. Each global batch has the same four samples, one for
/// each rank, which take turns. The loss is linear, so a sample's gradient is its features.
/// </summary>
public sealed class GlobalBatchTests : IDisposable
{
    private const int Ranks = 4;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-global-batch-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    // The rare sample has the gradient (-3, 8) and the weight 5; the others have (1, 0) and 1. Their weighted mean is (-1.5, 5).
    [Theory]
    [InlineData("local", "sum", null, -1.5, 5)]
    [InlineData("gossip", "sum", null, -1.5, 5)]
    [InlineData("local", "terms", null, -1.5, 5)]
    [InlineData("local", "mean", 0.5, 0, 0.5)]
    [InlineData("gossip", "mean", 3.0, 0, 2)]
    [InlineData("local", "sum", 1.0, -0.28735, 0.95783)]
    [Trait("Tier", "Full")]
    public async Task A_step_moves_the_mean_model_by_the_gradient_of_the_global_batch(
        string kind, string loss, double? maxNorm, double first, double second)
    {
        float[] before = await TrainAsync(kind, loss, maxNorm, steps: 4);
        float[] after = await TrainAsync(kind, loss, maxNorm, steps: 5);
        Assert.Equal(first, before[0] - after[0], 1e-4);
        Assert.Equal(second, before[1] - after[1], 1e-4);
    }

    [Theory]
    [InlineData("sum")]
    [InlineData("terms")]
    [Trait("Tier", "Full")]
    public async Task A_resumed_run_equals_an_uninterrupted_one(string loss)
    {
        float[] expected = await TrainAsync("local", loss, maxNorm: 1, steps: 8);
        await TrainAsync("local", loss, maxNorm: 1, steps: 5, new(directory) { EverySteps = 5 });
        Assert.Equal(expected, await TrainAsync("local", loss, maxNorm: 1, steps: 8, new(directory) { Resume = true }));
    }

    [Fact]
    public void Equal_weights_keep_their_bits()
    {
        var estimate = new GlobalBatchEstimate();
        foreach (int samples in (int[])[7, 3, 11, 5]) Assert.Equal(0.1, estimate.EstimateWeight(0.1, new(samples, 23)));
    }

    [Fact]
    public void Earlier_shares_fill_the_batch_by_their_samples()
    {
        var estimate = new GlobalBatchEstimate();
        estimate.EstimateWeight(100, new(4, 10));
        estimate.EstimateWeight(3, new(6, 10));
        estimate.EstimateWeight(50, new(0, 10));
        Assert.Equal(0, estimate.EstimateWeight(0, new(3, 10)));
        Assert.Equal(((2 * 1) + (3 * 0) + (5 * 3)) / 10.0, estimate.EstimateWeight(1, new(2, 10)), 1e-6);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1)]
    [InlineData(10)]
    public void The_norm_of_a_large_gradient_is_within_a_tenth(double signal)
    {
        using DisposeScope scope = NewDisposeScope();
        using var generator = new Generator(1);
        Tensor gradients = randn([Ranks, 5000], generator: generator) + (signal * randn([5000], generator: generator));
        long[] sizes = [3000, 100, 1900];
        Parameter[] parameters = [.. sizes.Select(static size => new Parameter(zeros(size)))];
        var estimate = new GlobalBatchEstimate();
        double norm = 0;
        foreach (Tensor gradient in gradients.unbind())
        {
            foreach ((Parameter parameter, Tensor part) in parameters.Zip(gradient.split(sizes))) parameter.grad = part;
            norm = estimate.EstimateNorm(parameters, gradient.norm().ToDouble(), new(1, Ranks));
        }

        Assert.InRange(norm / gradients.mean([0]).norm().ToDouble(), 0.9, 1.1);
    }

    private static async Task<float[]> TrainAsync(string kind, string loss, double? maxNorm, int steps, CheckpointOptions? saving = null)
    {
        using InMemoryDataset data = CreateData();
        float[][] ends = await RankThreads.Run(Ranks, FitAsync);
        return ends[0];

        async Task<float[]> FitAsync(ProcessGroup group)
        {
            using Strategy strategy = Strategies.Create(kind, group);
            using Linear model = nn.Linear(2, 1, hasBias: false);
            nn.init.zeros_(model.weight);
            using var optimizer = optim.SGD(model.parameters(), 1);
            Trainer<Samples> trainer = loss == "terms"
                ? new(model, optimizer, batch => new LossTerms().Add("only", Sum(batch)))
                { Strategy = strategy, BatchSize = 4, Shuffle = false, MaxSteps = steps, MaxGradientNorm = maxNorm, Checkpoints = saving }
                : new(model, optimizer, Sum)
                { Strategy = strategy, BatchSize = 4, Shuffle = false, MaxSteps = steps, MaxGradientNorm = maxNorm, Checkpoints = saving };
            await trainer.FitAsync(data, epochs: 2);
            return [.. model.weight.data<float>()];

            LossSum Sum(Samples batch)
            {
                double weight = loss == "mean" ? 1 : batch.Labels.ToDouble();
                return new(model.call(batch.Features).sum() * weight, weight);
            }
        }
    }

    private static InMemoryDataset CreateData()
    {
        bool[] isRare = [.. Enumerable.Range(0, Ranks * Ranks).Select(static index => index / Ranks == index % Ranks)];
        float[] features = [.. isRare.SelectMany(static rare => rare ? [-3, 8] : (float[])[1, 0])];
        float[] weights = [.. isRare.Select(static rare => rare ? 5f : 1f)];
        return new(tensor(features, [isRare.Length, 2]), tensor(weights));
    }
}
