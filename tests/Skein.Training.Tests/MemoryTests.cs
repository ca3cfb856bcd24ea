using Skein.Training.Data;
using Skein.Training.LibTorch;
using Skein.Training.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

[Trait("Tier", "Full")]
public class MemoryTests
{
    // The few steps show a lost tensor; lost native memory takes the thousand to stand out.
    [Theory]
    [InlineData(20, 120)]
    [InlineData(100, 1100, Traits = ["Duration", "Long"])]
    public async Task Steps_leave_no_tensor_and_no_memory_behind(int firstStep, int lastStep)
    {
        long before = LiveTensors();
        await RankThreads.Run(2, async group =>
        {
            using InMemoryDataset data = Models.Seeded(1, static () => new InMemoryDataset(randn(256, 784), randint(0, 10, [256])));
            using nn.Module<Tensor, Tensor> model = Models.Seeded(
                1, static () => nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 64), nn.ReLU(), nn.Linear(64, 10)));
            using var optimizer = new DistributedAdam(model.parameters());
            using var strategy =
                new DataParallel(group, new DataParallelOptions { BucketBytes = 64 << 10, FirstBucketBytes = 1 << 10, Overlap = true });
            var counts = new List<long>();
            var bytes = new List<long>();
            var trainer = new Trainer(model, optimizer, Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 32,
                GradientAccumulation = 2,
                MaxGradientNorm = 1,
                MaxSteps = lastStep,
                StepCompleted = info =>
                {
                    if (info.Step != firstStep && info.Step != lastStep) return;
                    group.Barrier();
                    counts.Add(LiveTensors());
                    bytes.Add(AllocatedBytes());
                    group.Barrier();
                },
            };
            await trainer.FitAsync(data, 10_000);
            Assert.InRange(counts[1], 0, counts[0]);
            // What the compiler and the collector take meanwhile is a few MiB; one bucket lost in each of 1,000 steps would be 64.
            Assert.InRange(bytes[1] - bytes[0], long.MinValue, 32 << 20);
            return 0;
        });
        // TorchSharp never stops counting the tensor that each Parameter was made from: six in each model.
        Assert.InRange(LiveTensors(), 0, before + (2 * 6));
    }

    // Earlier tests may have left tensors to their finalizers, some of which are reached only later: what is left can only be fewer.
    private static long LiveTensors()
    {
        ProcessMemory.CollectGarbage();
        return Tensor.TotalCount;
    }

    // Not the resident size, which also grows when the collector commits memory or the kernel reads evicted code again.
    private static long AllocatedBytes() => ProcessMemory.Current.InUse + GC.GetTotalMemory(forceFullCollection: true);
}
