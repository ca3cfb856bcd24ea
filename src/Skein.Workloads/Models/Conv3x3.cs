using Skein.Training.Models.Fused;
using TorchSharp;
using TorchSharp.Modules;

namespace Skein.Workloads.Models;

/// <summary>
/// A 3×3 convolution with a padding of 1, which has the weights and the results of <c>nn.Conv2d</c> up to rounding.
/// </summary>
/// <remarks>
/// On a CPU, oneDNN rearranges the filters in every pass. In a network's last layers, and with a worker's small share of the batch, that
/// costs nearly as much as the arithmetic. Such a layer trains as one matrix product of the image patches and the filters (im2col).
/// </remarks>
internal sealed class Conv3x3(int inputs, int outputs, int step, bool hasBias = false) : Convolution(
    nameof(Conv2d), inputs, outputs, kernel_size: [Side, Side], stride: [step, step], padding: [1, 1], padding_type: null, dilation: [1, 1],
    transposed: false, output_padding: [0, 0], groups: 1, hasBias, PaddingModes.Zeros)
{
    public const int Side = 3;

    /// <summary>Converts images [n, c, h, w] to pixels with a border of zeros, [n, h + 2, w + 2, c].</summary>
    public static Tensor PadPixels(Tensor images) => nn.functional.pad(images.permute(0, 2, 3, 1), [0, 0, 1, 1, 1, 1]);

    /// <summary>Views padded pixels [n, h + 2, w + 2, …] as the windows of the convolution, [n, h', w', …, 3, 3].</summary>
    public static Tensor SlideWindows(Tensor padded, long step) => padded.unfold(1, Side, step).unfold(2, Side, step);

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        if (stride[0] == 1 && WinogradConvolution.Suits(input, weight)) return WinogradConvolution.Apply(input, weight, bias);
        if (bias is not null) return nn.functional.conv2d(input, weight, bias, stride, padding);

        // A traced model must keep its convolutions, and is never in training mode.
        bool trainsOnCpu = training && input is { device_type: DeviceType.CPU, dtype: ScalarType.Float32 };
        if (trainsOnCpu && HasFewPatches(input)) return MultiplyPatches(input);
        if (trainsOnCpu && Conv3x3Function.IsFaster && weight.requires_grad) return Conv3x3Function.apply(input, weight, stride[0]);
        return nn.functional.conv2d(input, weight, null, stride, padding);
    }

    // The patches then take less memory than the filters.
    private bool HasFewPatches(Tensor images) => images.size(0) * images.size(2) * images.size(3) <= out_channels * stride[0] * stride[1];

    private Tensor MultiplyPatches(Tensor images)
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor padded = PadPixels(images);
        Tensor pixels = padded.flatten(0, 2);
        Tensor pixelNumbers = arange(pixels.size(0), int64, CPU).view(padded.shape[..3]);
        Tensor windows = SlideWindows(pixelNumbers, stride[0]);                                     // [n, h', w', 3, 3]

        // Whole pixels are gathered, because the backward pass of unfold would be several times as slow.
        Tensor gathered = pixels.index_select(0, windows.flatten()).view([.. windows.shape[..3], Side * Side, pixels.size(1)]);
        Tensor patches = gathered.transpose(3, 4).flatten(3);                                       // [n, h', w', in × 9]
        return nn.functional.linear(patches, weight.flatten(1)).permute(0, 3, 1, 2).MoveToOuterDisposeScope();
    }
}
