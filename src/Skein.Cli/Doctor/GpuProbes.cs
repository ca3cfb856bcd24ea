using Skein.Training;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.LibTorch.Probes;
using Skein.Training.Losses;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Cli.Doctor;

/// <summary>The probes of the patches that act only on a GPU. They use the first one.</summary>
internal static class GpuProbes
{
    public static PatchProbe Allocator { get; } = new(
        "caching-allocator", static () => PatchProbe.Expect(CachingAllocator.TryGet(Gpu, out _), "the allocator has an unknown layout"));

    public static PatchProbe CudnnSwitches { get; } = new("cudnn-switches", Cudnn.TestSwitches);

    public static PatchProbe Recurrent { get; } = new("recurrent-kernel", TestRecurrent);

    public static PatchProbe Labels { get; } = new("label-kernels", TestLabels);

    private static Device Gpu => new(DeviceType.CUDA, 0);

    private static void TestRecurrent()
    {
        // That of TensorFloat-32, which cuDNN may use.
        const double rounding = 1e-2;
        Tensor input = arange(2 * 3 * 8, float32, CPU).sin().reshape(2, 3, 8);
        using TorchSharp.Modules.LSTM layer = nn.LSTM(8, 8, numLayers: 2, batchFirst: true, bidirectional: true);
        Tensor expected = layer.call(input).Item1;
        layer.to(Gpu);
        Tensor output;
        using (new Autocast(ScalarType.BFloat16, DeviceType.CUDA)) output = layer.call(input.to(Gpu)).Item1;

        PatchProbe.Expect(output.dtype == float32, $"an LSTM computes in {output.dtype} under bfloat16 autocast");
        PatchProbe.Expect(output.cpu().allclose(expected, atol: rounding), "an LSTM's result differs from the CPU's");
    }

    private static void TestLabels()
    {
        LabelKernels.Register();
        Tensor scores = arange(4 * 3, float32, CPU).sin().reshape(4, 3);
        Tensor labels = arange(4, int64, CPU).remainder(3);
        Tensor weights = arange(1, 4, float32, CPU);
        bool isSame = IsSame(scores, labels) && IsSame(scores.reshape(4, 3, 1, 1), labels.reshape(4, 1, 1));
        PatchProbe.Expect(isSame, "a cross-entropy differs from the CPU's");

        bool IsSame(Tensor input, Tensor target) => ComputeLoss(input, target, Gpu).allclose(ComputeLoss(input, target, CPU), atol: 1e-5);

        Tensor ComputeLoss(Tensor input, Tensor target, Device device) =>
            nn.functional.cross_entropy(input.to(device), target.to(device), weights.to(device), ignore_index: 1).cpu();
    }
}
