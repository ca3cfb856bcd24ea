using Skein.Core;
using Skein.Training.LibTorch.Probes;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>The switches of cuDNN, which belong to the whole process. Each lasts only until its scope is disposed. Thread-safe.</summary>
internal static unsafe class Cudnn
{
    // A GAN's first steps, or those that accumulate gradients, may each run only a part of the convolutions.
    private const int BenchmarkedSteps = 3;

    private static readonly Switch Tf32 = new(static () => backends.cudnn.allow_tf32, static isOn => backends.cudnn.allow_tf32 = isOn);
    private static readonly Switch Benchmark = OfContext("benchmarkCuDNN", "setBenchmarkCuDNN");
    private static readonly Switch Enabled = OfContext("userEnabledCuDNN", "setUserEnabledCuDNN");

    [ThreadStatic]
    private static int benchmarkedSteps;

    /// <summary>Whether cuDNN times its algorithms for a convolution of a new shape, like <c>torch.backends.cudnn.benchmark</c>.</summary>
    public static bool IsBenchmarking => Benchmark.IsOn;

    /// <summary>
    /// Keeps float32 convolutions and recurrent layers from rounding to TensorFloat-32, as they do by default. Returns null on the CPU, and
    /// if the program has allowed TensorFloat-32 for its matrix products.
    /// </summary>
    public static IDisposable? UseFloat32(Device device) =>
        device.type == TorchSharp.DeviceType.CUDA && !backends.cuda.matmul.allow_tf32 ? Tf32.Set(false) : null;

    /// <summary>Lets cuDNN time its algorithms during a training step, if that is one of this thread's first. Otherwise null.</summary>
    /// <remarks>
    /// LibTorch keeps the fastest algorithm of each shape for each thread, and uses it with the benchmark off too. Later shapes get cuDNN's
    /// usual guess, so a model whose shapes vary pays for only a few searches. The winner depends on the timing, which deterministic
    /// kernels rule out. A host that has not asked for Skein's tuning keeps its own setting.
    /// </remarks>
    public static IDisposable? BenchmarkFirstSteps()
    {
        if (benchmarkedSteps == BenchmarkedSteps || !ProcessTuning.IsOn || DeterministicKernels.IsOn) return null;
        benchmarkedSteps++;
        return Benchmark.Set(true);
    }

    /// <summary>Makes LibTorch use its own, slower kernels.</summary>
    public static IDisposable Disable() => Enabled.Set(false);

    /// <exception cref="NotSupportedException">A switch has no effect.</exception>
    public static void TestSwitches()
    {
        foreach (Switch setting in (Switch[])[Benchmark, Enabled])
        {
            bool wasOn = setting.IsOn;
            using (setting.Set(!wasOn)) PatchProbe.Expect(setting.IsOn != wasOn, "it does not export the settings of cuDNN");
        }
    }

    // TorchSharp does not wrap these settings of at::Context. One that LibTorch does not export keeps its default.
    private static Switch OfContext(string getter, string setter)
    {
        nint getContext = NativeLibTorch.FindExport(new("_ZN2at13globalContextEv", "?globalContext@at@@YAAEAVContext@1@XZ"));
        nint get = NativeLibTorch.FindExport(new($"_ZNK2at7Context{getter.Length}{getter}Ev", $"?{getter}@Context@at@@QEBA_NXZ"));
        nint set = NativeLibTorch.FindExport(new($"_ZN2at7Context{setter.Length}{setter}Eb", $"?{setter}@Context@at@@QEAAX_N@Z"));
        if (getContext == 0 || get == 0 || set == 0) return new Switch(static () => false, static _ => { });
        nint context = ((delegate* unmanaged<nint>)getContext)();
        return new Switch(
            () => ((delegate* unmanaged<nint, byte>)get)(context) != 0,
            isOn => ((delegate* unmanaged<nint, int, void>)set)(context, isOn ? 1 : 0));
    }

    /// <summary>A setting that gets its earlier value back when the last of its overlapping scopes ends.</summary>
    private sealed class Switch(Func<bool> read, Action<bool> write)
    {
        private readonly Lock gate = new();
        private int scopes;
        private bool original;

        public bool IsOn => read();

        public OnDispose Set(bool isOn)
        {
            lock (gate)
            {
                if (scopes++ == 0) original = read();
                write(isOn);
            }

            return new OnDispose(Leave);
        }

        private void Leave()
        {
            lock (gate)
            {
                if (--scopes == 0) write(original);
            }
        }
    }
}
