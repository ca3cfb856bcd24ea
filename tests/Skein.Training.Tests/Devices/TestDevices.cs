using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>
/// The devices of <see cref="AcceleratorTests"/>: GPUs under <c>./test gpu</c>, otherwise the CPU with forced staging.
/// </summary>
internal static class TestDevices
{
    public static bool AreReal { get; } = Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda";

    /// <summary>Runs <paramref name="body"/>, which gets the device of each rank.</summary>
    /// <param name="ranks">The number of ranks.</param>
    /// <param name="copies">The copies that forced staging must count.</param>
    /// <param name="body">The training.</param>
    public static async Task<T> RunAsync<T>(int ranks, ExpectedCopies copies, Func<Func<int, Device>, Task<T>> body)
    {
        if (AreReal)
        {
            Assert.True(cuda.is_available(), "LibTorch found no GPU");
            // Ranks are threads here, and autograd has one thread for each GPU: collectives in a shared GPU's backward pass would deadlock.
            Assert.SkipWhen(cuda.device_count() < ranks, $"needs {ranks} GPUs");
            return await body(static rank => new Device(DeviceType.CUDA, rank));
        }

        using var staging = new ForcedStaging();
        T result = await body(static _ => CPU);
        Assert.All(Files(copies.ToHost), file => Assert.True(staging.Copies(file, toHost: true) > 0, $"{file} copied nothing to the host"));
        Assert.All(
            Files(copies.ToDevice), file => Assert.True(staging.Copies(file, toHost: false) > 0, $"{file} copied nothing to the device"));
        return result;
    }

    /// <summary>Asserts equal bits on the CPU. The tolerance is for GPUs, whose kernels round differently.</summary>
    public static void AssertSame(IReadOnlyList<float> expected, IReadOnlyList<float> actual, double tolerance)
    {
        if (AreReal) Models.AssertClose(expected, actual, tolerance, tolerance);
        else Assert.Equal(expected.Select(BitConverter.SingleToInt32Bits), actual.Select(BitConverter.SingleToInt32Bits));
    }

    private static string[] Files(string names) => names.Split(' ', StringSplitOptions.RemoveEmptyEntries);
}

/// <summary>The source files, separated by spaces, that must copy from the device to the host and back.</summary>
internal sealed record ExpectedCopies(string ToHost, string ToDevice)
{
    public ExpectedCopies(string both) : this(both, both) { }
}
