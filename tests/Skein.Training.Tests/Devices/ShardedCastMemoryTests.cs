using Skein.Collectives;
using Skein.Training.Data;
using Skein.Training.Tests.Sharding;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Under ZeRO stage 3, mixed precision keeps no half-precision copy of a user's whole model on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class ShardedCastMemoryTests
{
    private const int Ranks = 2, Layers = 16, Width = 128;
    private const long Weights = Layers * Width * Width;

    [Theory]
    [MemberData(nameof(CastLayer.Uses), MemberType = typeof(CastLayer))]
    public async Task Mixed_precision_takes_no_more_than_a_few_layers_beyond_float32(string use)
    {
        SimulatedGpu.SkipUnlessLoaded();

        long inFloat32 = await TrainAsync(use, precision: null);

        // Copies of all weights would add two bytes for each.
        Assert.InRange(await TrainAsync(use, MixedPrecision.BFloat16), 0, inFloat32 + (Weights / 2));
        Assert.InRange(await TrainAsync(use, MixedPrecision.Float16 with { InitialScale = 1 }), 0, inFloat32 + (Weights / 2));
    }

    [Fact]
    public async Task A_full_gpu_is_named_wherever_it_fills()
    {
        SimulatedGpu.SkipUnlessLoaded();
        var gpu = new SimulatedGpu(0);
        for (int room = 0; room < 60; room += 3)
        {
            Exception? error = await Record.ExceptionAsync(
                () => TrainAsync("linear", MixedPrecision.BFloat16, layers: 3, _ => gpu.FillAfter(room)));
            gpu.FillAfter(-1);

            Assert.Contains("cuda:0 ran out of memory", error?.Message, StringComparison.Ordinal);
        }
    }

    private static async Task<long> TrainAsync(string use, MixedPrecision? precision, int layers = Layers, Action<StepInfo>? observe = null)
    {
        using var data = new InMemoryDataset(arange(4 * Width, float32).sin().view(4, Width), arange(4));
        GC.Collect();
        GC.WaitForPendingFinalizers();
        long[] peaks = await RankThreads.Run(Ranks, async group =>
        {
            // A rank that fails leaves, as its process would.
            await using ProcessGroup leaving = group;
            var gpu = new SimulatedGpu(group.Rank);
            long before = gpu.ResetPeak();
            using nn.Module<Tensor, Tensor> model = CastLayer.Stack(use, layers, Width);
            DeferredWeights.Move(model, gpu.Device);
            using var strategy = new ShardedDataParallel(group);
            var trainer = new Trainer(
                model, static all => optim.SGD(all, 0.001), static (all, labels) => nn.functional.cross_entropy(all, labels))
            {
                Strategy = strategy,
                BatchSize = Ranks,
                MixedPrecision = precision,
                StepCompleted = group.Rank == 0 ? observe : null,
            };
            await trainer.FitAsync(data, 1);
            return gpu.PeakBytes - before;
        });
        return peaks.Max();
    }
}
