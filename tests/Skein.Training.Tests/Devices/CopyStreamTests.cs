using System.Runtime.InteropServices;
using Skein.Training.Data;
using Skein.Training.LibTorch.Cuda;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>Events order a prefetched batch with the steps, on the streams of <c>tests/simulated-cuda.cpp</c>.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class CopyStreamTests
{
    private static readonly SemaphoreSlim Arrival = new(0);

    [Fact]
    public async Task Step_waits_for_its_own_batch_and_its_memory_is_reused_only_afterwards()
    {
        SimulatedGpu.SkipUnlessLoaded();
        var samples = new SharedSamples<CudaStream>(new SlowCopies(), new SimulatedGpu(0).Device, EpochOrders.Sequential, new(0, 1, 1), 1);
        using var computed = new CudaEvent(0);
        var compute = CudaStream.Current(0);
        samples.BeginReading();
        await samples.Reading;
        computed.Record(compute);
        computed.Synchronize();

        CudaStream copies = samples.Read(0);
        computed.Record(compute);
        bool ranEarly = computed.IsComplete;
        Arrival.Release();
        Assert.NotEqual(compute, copies);
        Assert.False(ranEarly);

        using Tensor step = ones(1, device: new SimulatedGpu(0).Device);
        Assert.False(FollowsOperators(copies));
        samples.Dispose();
        Assert.True(FollowsOperators(copies));
    }

    private static unsafe bool FollowsOperators(CudaStream stream) =>
        ((delegate* unmanaged<nint, byte>)CudaRuntime.Library["simulatedFollowsOperators"])(stream.Handle) != 0;

    /// <summary>Its batch is the stream that it was read on, which stays busy until <see cref="Arrival"/>.</summary>
    private sealed class SlowCopies : Dataset<CudaStream>
    {
        public override int Count => 1;

        public override unsafe CudaStream Gather(ReadOnlySpan<long> samples, Device device)
        {
            var stream = CudaStream.Current(device.index);
            var launch = (delegate* unmanaged<nint, delegate* unmanaged<nint, void>, nint, int>)CudaRuntime.Library["cudaLaunchHostFunc"];
            Assert.Equal(0, launch(stream.Handle, &Copy, 0));
            return stream;
        }

        [UnmanagedCallersOnly]
        private static void Copy(nint _) => Arrival.Wait(TimeSpan.FromMinutes(1));
    }
}
