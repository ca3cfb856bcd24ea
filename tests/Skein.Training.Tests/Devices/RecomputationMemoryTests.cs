using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>On a CPU, a tensor that is never written takes no memory. A GPU holds all of it.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class RecomputationMemoryTests
{
    private const int Rows = 2048, Width = 8;

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task A_recomputed_layer_keeps_only_its_input(bool isSharded)
    {
        SimulatedGpu.SkipUnlessLoaded();

        double perLayer = (await TrainAsync(layers: 12, isSharded) - await TrainAsync(layers: 4, isSharded)) / 8.0;

        Assert.InRange(perLayer / (Rows * Width * sizeof(float)), 0.9, 1.1);
    }

    private static async Task<long> TrainAsync(int layers, bool isSharded)
    {
        using var data = new InMemoryDataset(ones(2 * Rows, Width), zeros(2 * Rows, int64));
        GC.Collect();
        GC.WaitForPendingFinalizers();
        long[] peaks = await RankThreads.Run(2, async group =>
        {
            var gpu = new SimulatedGpu(group.Rank);
            long before = gpu.ResetPeak();
            using var model = nn.Sequential(Enumerable.Range(0, layers).Select(_ => nn.Linear(Width, Width, device: gpu.Device)));
            ActivationCheckpointing.Apply(model);
            using Strategy strategy = isSharded ? new ShardedDataParallel(group) : new DataParallel(group);
            var trainer = new Trainer(
                model, static all => optim.SGD(all, 0.001), static (all, labels) => nn.functional.cross_entropy(all, labels))
            {
                Strategy = strategy,
                BatchSize = 2 * Rows,
            };
            await trainer.FitAsync(data, 1);
            return gpu.PeakBytes - before;
        });
        return peaks.Max();
    }
}
