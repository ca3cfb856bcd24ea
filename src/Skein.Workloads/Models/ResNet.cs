using Skein.Training;
using TorchSharp.Modules;

namespace Skein.Workloads.Models;

/// <summary>The depth of a <see cref="ResNet"/>.</summary>
/// <param name="Name">The name in torchvision.</param>
/// <param name="Blocks">The number of residual blocks in each of the four stages.</param>
/// <param name="HasBottlenecks">Whether a block has three convolutions, and is four times as wide outside as inside.</param>
internal sealed record ResNetLayout(string Name, int[] Blocks, bool HasBottlenecks)
{
    public static ResNetLayout Depth18 { get; } = new("resnet18", [2, 2, 2, 2], HasBottlenecks: false);

    public static ResNetLayout Depth50 { get; } = new("resnet50", [3, 4, 6, 3], HasBottlenecks: true);

    public int Expansion => HasBottlenecks ? 4 : 1;

    /// <summary>Lists the residual blocks in order. Stages and the blocks within them count from 0.</summary>
    public IEnumerable<(int Stage, int Block, int Inputs, int Width, int Stride)> Enumerate() =>
        from stage in Enumerable.Range(0, Blocks.Length)
        from block in Enumerable.Range(0, Blocks[stage])
        let width = 64 << stage
        let inputs = block > 0 ? width * Expansion : stage > 0 ? width / 2 * Expansion : width
        select (stage, block, inputs, width, block == 0 && stage > 0 ? 2 : 1);
}

/// <summary>
/// A residual network (He et al. 2016, "Deep residual learning for image recognition"). Unless it downsamples, the first convolution is
/// 3×3 with stride 1 and no pooling follows it, as in the paper's networks for CIFAR-10.
/// </summary>
internal sealed class ResNet : nn.Module<Tensor, Tensor>, ILayeredModel
{
    private readonly ModuleList<nn.Module<Tensor, Tensor>> layers;

    internal ResNet(ResNetLayout layout, int channels, int classes, bool downsamples = false)
        : base($"ResNet{layout.Name[^2..]}")
    {
        nn.Module<Tensor, Tensor>[] stem = downsamples
            ? [nn.Conv2d(channels, 64, 7, stride: 2, padding: 3, bias: false), nn.BatchNorm2d(64), nn.ReLU(), nn.MaxPool2d(3, 2, 1)]
            : [nn.Conv2d(channels, 64, 3, padding: 1, bias: false), nn.BatchNorm2d(64), nn.ReLU()];
        layers = nn.ModuleList<nn.Module<Tensor, Tensor>>(
        [
            .. stem,
            .. layout.Enumerate().Select(block => new ResidualBlock(layout, block.Inputs, block.Width, block.Stride)),
            nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512 * layout.Expansion, classes),
        ]);
        RegisterComponents();
    }

    /// <inheritdoc/>
    public ModuleList<nn.Module<Tensor, Tensor>> Layers => layers;

    /// <summary>Returns the size without the last layer, for images of so many pixels.</summary>
    internal static NetworkSize SizeOf(ResNetLayout layout, int channels, double pixels, bool downsamples)
    {
        // Each convolution has a batch norm. Only the first ReLU is not in place.
        if (downsamples) pixels /= 4;
        var size = NetworkSize.OfConvolution(channels, 64, downsamples ? 7 : 3, pixels, operators: 3);
        if (downsamples) pixels /= 4;
        foreach ((_, _, int inputs, int width, int stride) in layout.Enumerate())
        {
            int outputs = width * layout.Expansion;
            if (layout.HasBottlenecks) size += NetworkSize.OfConvolution(inputs, width, 1, pixels, operators: 2);
            pixels /= stride * stride;
            size += NetworkSize.OfConvolution(layout.HasBottlenecks ? width : inputs, width, 3, pixels, operators: 2);
            size += NetworkSize.OfConvolution(width, outputs, layout.HasBottlenecks ? 1 : 3, pixels, operators: 2);
            if (stride != 1 || inputs != outputs) size += NetworkSize.OfConvolution(inputs, outputs, 1, pixels, operators: 2);
        }

        return size;
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input)
    {
        foreach (nn.Module<Tensor, Tensor> layer in layers) input = layer.call(input);
        return input;
    }
}

/// <summary>Two or three convolutions, added to their input; a 1×1 convolution adapts the input where the shape changes.</summary>
internal sealed class ResidualBlock : nn.Module<Tensor, Tensor>
{
    private readonly Sequential residual;
    private readonly Sequential? shortcut;

    internal ResidualBlock(ResNetLayout layout, int inputs, int width, int stride)
        : base(nameof(ResidualBlock))
    {
        int outputs = width * layout.Expansion;
        // As in torchvision, a bottleneck's stride is on its 3×3 convolution.
        residual = layout.HasBottlenecks
            ? nn.Sequential(
                nn.Conv2d(inputs, width, 1, bias: false), nn.BatchNorm2d(width), nn.ReLU(inplace: true),
                new Conv3x3(width, width, stride), nn.BatchNorm2d(width), nn.ReLU(inplace: true),
                nn.Conv2d(width, outputs, 1, bias: false), nn.BatchNorm2d(outputs))
            : nn.Sequential(
                new Conv3x3(inputs, outputs, stride), nn.BatchNorm2d(outputs), nn.ReLU(inplace: true),
                new Conv3x3(outputs, outputs, step: 1), nn.BatchNorm2d(outputs));
        if (stride != 1 || inputs != outputs)
        {
            shortcut = nn.Sequential(nn.Conv2d(inputs, outputs, 1, stride, bias: false), nn.BatchNorm2d(outputs));
        }

        RegisterComponents();
    }

    /// <inheritdoc/>
    public override Tensor forward(Tensor input) => residual.call(input).add_(shortcut is null ? input : shortcut.call(input)).relu_();
}
