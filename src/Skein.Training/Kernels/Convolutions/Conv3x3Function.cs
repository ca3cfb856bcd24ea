using System.Runtime.Intrinsics.X86;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>
/// The convolution of <see cref="Conv3x3Operator"/>, whose weight gradient is a matrix product of the image patches and the output
/// gradient. Its arguments are the input, the weight and the stride.
/// </summary>
internal sealed class Conv3x3Function : autograd.SingleTensorFunction<Conv3x3Function>
{
    private const string Stride = "stride";

    // The patches are nine times as large as the images, so only about this many exist at a time.
    private const int PatchesPerProduct = 2048;

    // The engine has taken the previous input gradient by now; its dispose scope would keep it until the end of the step.
    [ThreadStatic]
    private static Tensor? handedOver;

    /// <summary>Whether oneDNN lacks a fast kernel for the weight gradient, as it does without AVX-512.</summary>
    public static bool IsFaster => Avx2.IsSupported && !Avx512F.IsSupported;

    public override string Name => nameof(Conv3x3Function);

    public override Tensor forward(autograd.AutogradContext ctx, params object[] vars)
    {
        var input = (Tensor)vars[0];
        var weight = (Tensor)vars[1];
        long stride = (long)vars[2];
        ctx.save_for_backward([input, weight]);
        ctx.save_data(Stride, stride);
        return nn.functional.conv2d(input, weight, null, [stride, stride], [1, 1]);
    }

    public override List<Tensor> backward(autograd.AutogradContext ctx, Tensor grad_output)
    {
        handedOver?.Dispose();
        using DisposeScope scope = NewDisposeScope();
        // Otherwise the wrapper would keep the gradient's memory until the end of the step.
        scope.Attach(grad_output);
        List<Tensor> saved = ctx.get_saved_variables();
        Tensor input = saved[0];
        Tensor weight = saved[1];
        long stride = (long)ctx.get_data(Stride);
        Tensor gradient = grad_output.to(input.dtype);

        long[] skippedEdges = [(input.size(2) - 1) % stride, (input.size(3) - 1) % stride];
        Tensor inputGradient = nn.functional.conv_transpose2d(gradient, weight, null, [stride, stride], [1, 1], skippedEdges);
        Tensor weightGradient = ComputeWeightGradient(input, gradient, stride);
        handedOver = inputGradient.MoveToOuterDisposeScope();
        return [handedOver, weightGradient.MoveToOuterDisposeScope(), null!];
    }

    private static Tensor ComputeWeightGradient(Tensor input, Tensor gradient, long stride)
    {
        long inputs = input.size(1);
        long outputs = gradient.size(1);
        long imagesPerProduct = Math.Max(1, PatchesPerProduct / (gradient.size(2) * gradient.size(3)));
        Tensor sum = zeros(Conv3x3Operator.Side * Conv3x3Operator.Side * inputs, outputs, input.dtype, CPU);
        for (long first = 0; first < input.size(0); first += imagesPerProduct)
        {
            using DisposeScope scope = NewDisposeScope();
            long count = Math.Min(imagesPerProduct, input.size(0) - first);
            Tensor padded = Conv3x3Operator.PadPixels(input.narrow(0, first, count));
            Tensor windows = Conv3x3Operator.SlideWindows(padded, stride).permute(0, 1, 2, 4, 5, 3);  // [n, h', w', 3, 3, in]
            Tensor pixelGradients = gradient.narrow(0, first, count).permute(0, 2, 3, 1).reshape(-1, outputs);
            sum.addmm_(windows.reshape(-1, sum.size(0)).t(), pixelGradients);
        }

        return sum.view(Conv3x3Operator.Side, Conv3x3Operator.Side, inputs, outputs).permute(3, 2, 0, 1).contiguous();
    }
}
