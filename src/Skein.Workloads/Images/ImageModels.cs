using Skein.Data.Images;
using Skein.Workloads.Models;
using TorchSharp.Modules;

namespace Skein.Workloads.Images;

/// <summary>The networks for images of any size.</summary>
internal static class ImageModels
{
    public const string Cnn = "cnn", ResNet = "resnet18";

    // Larger images are reduced by the first layers, as in networks for ImageNet.
    private const int LargestSmallSide = 48, LargestFinalSide = 8;

    public static nn.Module<Tensor, Tensor> Create(string model, ImageShape shape, int classes) => model switch
    {
        Cnn => CreateCnn(shape, classes, startsSmall: false),
        ResNet => new ResNet(ResNetLayout.Depth18, shape.Channels, classes, Math.Max(shape.Height, shape.Width) > LargestSmallSide),
        _ when Array.Find(ResNetWeights.Layouts, known => ResNetWeights.Prefix + known.Name == model) is { } layout =>
            new ResNet(layout, shape.Channels, classes, downsamples: true),
        _ => throw new ArgumentException($"there is no image model '{model}', only {Cnn} and {ResNet}"),
    };

    /// <summary>Returns the size of a model of <see cref="Create"/>; null if there is no such model.</summary>
    public static NetworkSize? SizeOf(string model, ImageShape shape, int classes)
    {
        if (model == Cnn) return SizeOfCnn(shape, classes);
        ResNetLayout? layout =
            model == ResNet ? ResNetLayout.Depth18 : Array.Find(ResNetWeights.Layouts, known => ResNetWeights.Prefix + known.Name == model);
        if (layout is null) return null;
        bool downsamples = model != ResNet || Math.Max(shape.Height, shape.Width) > LargestSmallSide;
        return Models.ResNet.SizeOf(layout, shape.Channels, (double)shape.Height * shape.Width, downsamples)
            + NetworkSize.OfLinear(512 * layout.Expansion, classes, operators: 2);
    }

    private static NetworkSize SizeOfCnn(ImageShape shape, int classes)
    {
        // A pooled value comes with its index, in int64, and its ReLU.
        const int PooledValues = 4;
        (double side, double pixels, int channels) = (Math.Max(shape.Height, shape.Width), shape.Height * shape.Width, shape.Channels);
        NetworkSize size = default;
        if (side > LargestSmallSide)
        {
            size = NetworkSize.OfConvolution(channels, 16, 3, pixels / 4, operators: 2);
            (side, pixels, channels) = (side / 2, pixels / 4, 16);
        }

        for (int filters = 32; filters <= 64 || side > LargestFinalSide; filters *= 2)
        {
            int outputs = Math.Min(filters, 128);
            size += NetworkSize.OfConvolution(channels, outputs, 3, pixels, operators: 1);
            (side, pixels, channels) = (side / 2, pixels / 4, outputs);
            size += new NetworkSize(0, PooledValues * channels * pixels);
        }

        return size + NetworkSize.OfLinear(channels * pixels, 128, operators: 2) + NetworkSize.OfLinear(128, classes, operators: 2);
    }

    /// <summary>Builds <see cref="Cnn"/>. It has no dropout or batch norm, so any number of workers computes the same losses.</summary>
    /// <param name="shape">The input.</param>
    /// <param name="classes">The number of outputs.</param>
    /// <param name="startsSmall">Whether filters keep PyTorch's initialization, which is 0.4 times He's and suits a short run.</param>
    public static Sequential CreateCnn(ImageShape shape, int classes, bool startsSmall)
    {
        (int height, int width, int channels) = shape;
        List<nn.Module<Tensor, Tensor>> layers = [];
        if (Math.Max(height, width) > LargestSmallSide)
        {
            AddConvolution(16, stride: 2);
            layers.Add(nn.ReLU());
        }

        for (int filters = 32; filters <= 64 || Math.Max(height, width) > LargestFinalSide; filters *= 2)
        {
            AddConvolution(Math.Min(filters, 128), stride: 1);
            long[] window = [Math.Min(2, height), Math.Min(2, width)];
            // The two commute, and in this order the ReLU has a quarter of the work.
            layers.AddRange(nn.MaxPool2d(window), nn.ReLU());
            (height, width) = (height / (int)window[0], width / (int)window[1]);
        }

        return nn.Sequential([.. layers, nn.Flatten(), nn.Linear(channels * height * width, 128), nn.ReLU(), nn.Linear(128, classes)]);

        void AddConvolution(int filters, int stride)
        {
            Conv2d convolution = nn.Conv2d(channels, filters, 3, stride, padding: 1);
            if (!startsSmall) nn.init.kaiming_normal_(convolution.weight!, nonlinearity: nn.init.NonlinearityType.ReLU);
            layers.Add(convolution);
            (height, width, channels) = ((height + stride - 1) / stride, (width + stride - 1) / stride, filters);
        }
    }
}
