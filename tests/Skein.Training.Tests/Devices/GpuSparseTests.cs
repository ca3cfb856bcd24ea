using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Embeddings with sparse gradients on simulated GPUs.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuSparseTests
{
    public GpuSparseTests() => SimulatedGpu.SkipUnlessLoaded();

    [Theory]
    [InlineData("single process", null)]
    [InlineData("single process", 0.1)]
    [InlineData("ddp", null)]
    [InlineData("ddp, overlapped", 0.1)]
    [InlineData("zero 2", null)]
    public async Task A_sparse_embedding_trains_like_a_dense_one_on_the_cpu(string strategy, double? maxNorm)
    {
        using var scope = NewDisposeScope();
        Tensor tokens = arange(DeviceTraining.Samples * 3).square().remainder(29).reshape(-1, 3);
        using var data = new InMemoryDataset(tokens, arange(DeviceTraining.Samples).remainder(3));
        var training = new DeviceTraining(static () => CreateModel(isSparse: false), data, static _ => CPU) { MaxGradientNorm = maxNorm };
        Outcome[] expected = await StrategyCases.All["single process"].RunAsync(training);

        Outcome[] actual = await StrategyCases.All[strategy].RunAsync(
            training with { Model = static () => CreateModel(isSparse: true), DeviceOf = static rank => new SimulatedGpu(rank).Device });

        LoopKit.AssertClose(expected[0].Losses, actual[0].Losses);
        LoopKit.AssertClose(expected[0].State, actual[0].State);
    }

    private static nn.Module<Tensor, Tensor> CreateModel(bool isSparse) =>
        nn.Sequential(nn.Embedding(30, 4, padding_idx: 0, sparse: isSparse), nn.Flatten(), nn.Linear(12, 3));
}
