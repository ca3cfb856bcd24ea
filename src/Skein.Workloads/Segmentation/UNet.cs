using Skein.Data.Segmentation;
using Skein.Training.Kernels.Convolutions;
using Skein.Workloads.Models;
using TorchSharp.Modules;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Workloads.Segmentation;

/// <summary>A 2-D U-Net (Ronneberger et al. 2015) whose skip connections are sums.</summary>
/// <remarks>
/// Layers at full resolution would take most of the time, so the first convolution has a stride of 2, and the head predicts 2×2 pixels at
/// each position (Shi et al. 2016). There is no normalization: batch norm would depend on the number of workers, and group norm would
/// see other statistics in a whole image than in the patches that it was trained on.
/// It sees about 120 pixels across, and two neighboring slices on each side.
/// </remarks>
internal sealed class UNet : Layer
{
    public const string Model = "unet";

    private const int Stride = 2, Subpixels = Stride * Stride, SmallSide = 64, DeepestStride = 16;
    private const double BackgroundLogit = 3;

    private readonly ModuleList<Layer> encoders = [], laterals = [], decoders = [];
    private readonly Convolution head;

    /// <summary>Builds the network, with parameters drawn from LibTorch's generator.</summary>
    public UNet(SegmenterSpec spec) : base(nameof(UNet))
    {
        int[] widths = ChooseWidths(spec);
        encoders.Add(CreateEncoder(spec.Stack.Channels, widths[0], kernel: 4));
        foreach ((int finer, int coarser) in widths.Zip(widths[1..]))
        {
            encoders.Add(CreateEncoder(finer, coarser, kernel: 3));
            laterals.Add(CreateConvolution(coarser, finer, kernel: 1));
            decoders.Add(nn.Sequential(CreateConvolution(finer, finer, kernel: 3), nn.ReLU()));
        }

        head = CreateConvolution(widths[0], Subpixels * spec.Classes.Count, kernel: 1);
        using var noGradient = no_grad();
        using Tensor background = head.bias!.narrow(0, 0, Subpixels);
        background.fill_(BackgroundLogit);
        RegisterComponents();
    }

    /// <summary>Returns the size of the network and its loss, for inputs of so many pixels.</summary>
    public static NetworkSize SizeOf(SegmenterSpec spec, double pixels)
    {
        // A decoder also has the enlarged lateral and the sum.
        const int EncoderOperators = 2, DecoderOperators = 4, LossOperators = 8;
        int inputs = spec.Stack.Channels;
        var size = new NetworkSize(0, pixels * (inputs + (LossOperators * spec.Classes.Count)));
        foreach (int width in ChooseWidths(spec))
        {
            pixels /= Subpixels;
            size += NetworkSize.OfConvolution(inputs, width, 3, pixels, EncoderOperators);
            size += NetworkSize.OfConvolution(width, width, 3, pixels, EncoderOperators);
            size += NetworkSize.OfConvolution(width, width, 3, pixels, DecoderOperators);
            inputs = width;
        }

        return size;
    }

    /// <summary>Returns a small side on which the network runs the same operators as on a given one.</summary>
    public static int ShrinkSide(int side) => Math.Min(side, (2 * DeepestStride) + (side % DeepestStride));

    /// <summary>Maps images [n, channels, height, width] to logits [n, classes, height, width].</summary>
    public override Tensor forward(Tensor input)
    {
        using var scope = NewDisposeScope();
        var skips = new Tensor[encoders.Count];
        Tensor features = input;
        for (int level = 0; level < skips.Length; level++) skips[level] = features = encoders[level].call(features);
        for (int level = decoders.Count - 1; level >= 0; level--)
        {
            // Without gradients, this frees each level as soon as it is merged.
            using Tensor merged = Merge(level, skips[level], features);
            skips[level].Dispose();
            features.Dispose();
            features = decoders[level].call(merged);
        }

        return nn.functional.pixel_shuffle(head.call(features), Stride).MoveToOuterDisposeScope();
    }

    private Tensor Merge(int level, Tensor skip, Tensor coarser)
    {
        using var scope = NewDisposeScope();
        Tensor enlarged = nn.functional.interpolate(laterals[level].call(coarser), scale_factor: [Stride, Stride]);
        // The encoder has rounded an odd side up. Counting from the end keeps the side's length out of an exported graph.
        if (enlarged.size(2) > skip.size(2)) enlarged = enlarged.slice(2, 0, -1, 1);
        if (enlarged.size(3) > skip.size(3)) enlarged = enlarged.slice(3, 0, -1, 1);
        return (skip + enlarged).MoveToOuterDisposeScope();
    }

    private static int[] ChooseWidths(SegmenterSpec spec) =>
        Math.Max(spec.Input.Shape.Height, spec.Input.Shape.Width) <= SmallSide ? [32, 64, 96] : [24, 48, 64, 64];

    private static Sequential CreateEncoder(int inputs, int outputs, int kernel) => nn.Sequential(
        CreateConvolution(inputs, outputs, kernel, Stride), nn.ReLU(), CreateConvolution(outputs, outputs, kernel: 3), nn.ReLU());

    // With PyTorch's default initialization, the signal would fade in a network without normalization.
    private static Convolution CreateConvolution(int inputs, int outputs, int kernel, int stride = 1)
    {
        Convolution layer = kernel == Conv3x3Operator.Side
            ? new Conv3x3(inputs, outputs, stride, hasBias: true)
            : nn.Conv2d(inputs, outputs, kernel, stride, padding: (kernel - 1) / 2);
        nn.init.normal_(layer.weight!, std: 1 / Math.Sqrt(inputs * kernel * kernel));
        nn.init.zeros_(layer.bias!);
        return layer;
    }
}
