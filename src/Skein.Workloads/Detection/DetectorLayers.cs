using TorchSharp.Modules;
using Layer = TorchSharp.torch.nn.Module<TorchSharp.torch.Tensor, TorchSharp.torch.Tensor>;

namespace Skein.Workloads.Detection;

/// <summary>Builds the convolutional blocks of a <see cref="Detector"/>.</summary>
/// <param name="hasGroupNorm">See <see cref="DetectorArchitecture.HasGroupNorm"/>.</param>
internal sealed class DetectorLayers(bool hasGroupNorm)
{
    public const int StemChannels = 32, StemKernel = 6;

    private const int Groups = 8;

    /// <summary>The channels of the stages of <see cref="CreateBackbone"/>.</summary>
    public int[] Channels { get; } = hasGroupNorm ? [64, 96, 128] : [48, 64, 96];

    /// <summary>Returns three stages, whose strides are 8, 16 and 32.</summary>
    public Layer[] CreateBackbone()
    {
        // Layers at half the image's size would take a quarter of the time.
        Layer[] stem = CreateConvolution(3, StemChannels, StemKernel, stride: 4, padding: 1);
        Layer[] first = [.. stem, CreateActivation(), CreateStage(StemChannels, Channels[0])];
        return [nn.Sequential(first), CreateStage(Channels[0], Channels[1]), CreateStage(Channels[1], Channels[2])];
    }

    public Layer CreateLateral(int inputs, int outputs) =>
        nn.Sequential(CreateConvolution(inputs, outputs, kernel: 1, stride: 1, padding: 0));

    public Layer CreateBlock(int inputs, int outputs, int stride = 1)
    {
        Layer[] layers = [.. CreateConvolution(inputs, outputs, kernel: 3, stride, padding: 1), CreateActivation()];
        return nn.Sequential(layers);
    }

    private Sequential CreateStage(int inputs, int outputs) =>
        nn.Sequential(CreateBlock(inputs, outputs, stride: 2), new Residual(CreateBlock(outputs, outputs)));

    private Layer CreateActivation() => hasGroupNorm ? nn.SiLU() : nn.ReLU();

    private Layer[] CreateConvolution(int inputs, int outputs, int kernel, int stride, int padding)
    {
        Conv2d convolution = nn.Conv2d(inputs, outputs, kernel, stride, padding, bias: !hasGroupNorm);
        if (hasGroupNorm) return [convolution, CreateNorm(outputs)];

        // Half of He's variance, because the residual and the pyramid's sums add to it.
        nn.init.normal_(convolution.weight!, std: 1 / Math.Sqrt(inputs * kernel * kernel));
        nn.init.zeros_(convolution.bias!);
        return [convolution];
    }

    // TorchSharp leaves GroupNorm's parameters uninitialized.
    private static GroupNorm CreateNorm(int channels)
    {
        GroupNorm norm = nn.GroupNorm(Math.Min(Groups, channels / Groups), channels);
        nn.init.ones_(norm.weight);
        nn.init.zeros_(norm.bias);
        return norm;
    }

    private sealed class Residual : Layer
    {
        private readonly Layer block;

        public Residual(Layer block) : base(nameof(Residual))
        {
            this.block = block;
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => input + block.call(input);
    }
}
