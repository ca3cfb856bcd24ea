using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>The allocator's statistics and cache, and the memory that a custom loop holds on a simulated GPU.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuMemoryTests : IDisposable
{
    private const long MiB = 1 << 20;

    private readonly SimulatedGpu gpu = new(0);
    private readonly LoopKit kit;

    public GpuMemoryTests()
    {
        SimulatedGpu.SkipUnlessLoaded();
        kit = new LoopKit();
        // Otherwise a collection could free the tensors of earlier tests, and hide growth.
        GpuMemory.EmptyCache();
    }

    public void Dispose() => kit.Dispose();

    [Fact]
    public void Freed_memory_stays_reserved_until_the_cache_is_emptied()
    {
        var other = new SimulatedGpu(1);
        GpuMemory.Read(other.Device);
        long before = other.ResetPeak();
        using Tensor kept = empty(MiB, uint8, other.Device);
        empty(4 * MiB, uint8, other.Device).Dispose();
        Assert.Equal(new GpuMemory(before + MiB, before + (5 * MiB), before + (5 * MiB)), GpuMemory.Read(other.Device));

        GpuMemory.EmptyCache();

        Assert.Equal(new GpuMemory(before + MiB, before + (5 * MiB), before + MiB), GpuMemory.Read(other.Device));
    }

    [Fact]
    public void Only_a_visible_gpu_has_statistics()
    {
        Assert.Throws<ArgumentException>(static () => GpuMemory.Read(CPU));
        Assert.Throws<ArgumentException>(static () => GpuMemory.Read(new Device(DeviceType.CUDA, 9)));
    }

    [Theory]
    [InlineData("adamw", 1, 0, true)]
    [InlineData("rmsprop", 1, 0, true)]
    [InlineData("sgd", 2, 0, true)]
    [InlineData("adamw", 2, 0, false)]
    [InlineData("adamw", 2, 1, false)]
    [InlineData("adamw", 2, 3, false)]
    public async Task A_disposed_model_leaves_nothing_without_a_collection(string name, int ranks, int zero, bool stepsItself)
    {
        long before = gpu.BytesInUse;
        kit.Zero = zero;
        Assert.True(GC.TryStartNoGCRegion(200 * MiB));

        await kit.RunAsync(ranks, options =>
        {
            Device device = new SimulatedGpu(options.Group!.Rank).Device;
            using Sequential model = nn.Sequential(nn.Linear(256, 256, device: device), nn.LayerNorm(256, device: device));
            using optim.Optimizer optimizer = name switch
            {
                "adamw" => optim.AdamW(model.parameters()),
                "rmsprop" => optim.RMSProp(model.parameters()),
                _ => optim.SGD(model.parameters(), 0.1, momentum: 0.9),
            };
            using var loop = new DistributedLoop(model, optimizer, options: options);
            foreach (int _ in loop.Steps(2))
            {
                using var scope = NewDisposeScope();
                Tensor loss = model.call(ones(2, 256, device: device)).square().mean();
                if (stepsItself) LoopKit.StepAlone(loss, optimizer);
                else loop.Step(loss);
            }

            return 0;
        });

        long left = gpu.BytesInUse - before;
        GC.EndNoGCRegion();
        Assert.InRange(left, 0, 4096);
    }

    [Fact]
    public void A_loop_without_dispose_scopes_needs_little_more_memory()
    {
        long withScopes = MeasurePeak(hasScopes: true);

        Assert.InRange(MeasurePeak(hasScopes: false), withScopes / 2, withScopes * 1.1);

        long MeasurePeak(bool hasScopes)
        {
            using Linear model = nn.Linear(8, 512, device: gpu.Device);
            using var optimizer = optim.SGD(model.parameters(), 0.1);
            using var loop = new DistributedLoop(model, optimizer);
            long before = gpu.ResetPeak();
            foreach (int _ in loop.Steps(6))
            {
                using DisposeScope? scope = hasScopes ? NewDisposeScope() : null;
                Step(model, optimizer);
            }

            return gpu.PeakBytes - before;
        }

        void Step(Linear model, optim.Optimizer optimizer) =>
            LoopKit.StepAlone(model.call(ones(512, 8, device: gpu.Device)).relu().neg().relu().neg().mean(), optimizer);
    }
}
