using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>A 3×3 convolution with a padding of 1. The reference is <c>conv2d</c>, which GPUs always use.</summary>
/// <remarks>
/// On a CPU, oneDNN rearranges the filters in every pass. In a network's last layers, and with a worker's small share of the batch, that
/// costs nearly as much as the arithmetic. Such a layer trains as one matrix product of the image patches and the filters (im2col).
/// </remarks>
internal static class Conv3x3Operator
{
    public const int Side = 3;

    /// <summary>Convolves images [n, in, h, w] with a weight [out, in, 3, 3], with the fastest version that suits them.</summary>
    public static Tensor Apply(Tensor images, Tensor weight, Tensor? bias, long stride, bool isTraining)
    {
        if (stride == 1 && WinogradConvolution.Suits(images, weight)) return WinogradConvolution.Apply(images, weight, bias);

        // A traced model must keep its convolutions, and is never in training mode.
        bool trainsOnCpu = isTraining && bias is null && images is { device_type: DeviceType.CPU, dtype: ScalarType.Float32 };
        if (trainsOnCpu && HasFewPatches(images, weight, stride)) return MultiplyPatches(images, weight, stride);
        if (trainsOnCpu && Conv3x3Function.IsFaster && weight.requires_grad) return Conv3x3Function.apply(images, weight, stride);
        return nn.functional.conv2d(images, weight, bias, [stride, stride], [1, 1]);
    }

    /// <summary>Converts images [n, c, h, w] to pixels with a border of zeros, [n, h + 2, w + 2, c].</summary>
    public static Tensor PadPixels(Tensor images) => nn.functional.pad(images.permute(0, 2, 3, 1), [0, 0, 1, 1, 1, 1]);

    /// <summary>Views padded pixels [n, h + 2, w + 2, …] as the windows of the convolution, [n, h', w', …, 3, 3].</summary>
    public static Tensor SlideWindows(Tensor padded, long step) => padded.unfold(1, Side, step).unfold(2, Side, step);

    // The patches then take less memory than the filters.
    private static bool HasFewPatches(Tensor images, Tensor weight, long stride) =>
        images.size(0) * images.size(2) * images.size(3) <= weight.size(0) * stride * stride;

    private static Tensor MultiplyPatches(Tensor images, Tensor weight, long stride)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor padded = PadPixels(images);
        Tensor pixels = padded.flatten(0, 2);
        Tensor pixelNumbers = arange(pixels.size(0), int64, CPU).view(padded.shape[..3]);
        Tensor windows = SlideWindows(pixelNumbers, stride);                                        // [n, h', w', 3, 3]

        // Whole pixels are gathered, because the backward pass of unfold would be several times as slow.
        Tensor gathered = pixels.index_select(0, windows.flatten()).view([.. windows.shape[..3], Side * Side, pixels.size(1)]);
        Tensor patches = gathered.transpose(3, 4).flatten(3);                                       // [n, h', w', in × 9]
        return nn.functional.linear(patches, weight.flatten(1)).permute(0, 3, 1, 2).MoveToOuterDisposeScope();
    }
}
