using Skein.Training.Kernels.Convolutions;
using TorchSharp;
using TorchSharp.Modules;

namespace Skein.Workloads.Models;

/// <summary>A layer of <see cref="Conv3x3Operator"/>, which has the weights and the results of <c>nn.Conv2d</c> up to rounding.</summary>
internal sealed class Conv3x3(int inputs, int outputs, int step, bool hasBias = false) : Convolution(
    nameof(Conv2d), inputs, outputs, kernel_size: [3, 3], stride: [step, step], padding: [1, 1], padding_type: null, dilation: [1, 1],
    transposed: false, output_padding: [0, 0], groups: 1, hasBias, PaddingModes.Zeros)
{
    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => Conv3x3Operator.Apply(input, weight, bias, stride[0], training);
}
