using System.Numerics;
using Skein.Training.Kernels.Cpu;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>
/// A 3×3 convolution with a stride and a padding of 1, in a quarter of the multiplications (Lavin and Gray 2016). cuDNN has this algorithm
/// for GPUs, but oneDNN has none for x64.
/// </summary>
internal sealed class WinogradConvolution : FusedOperator
{
    private const int Side = 3;

    // Below this many values in an image, or above this many channels for each tile, the transforms cost more than they save.
    private const int FewestValues = 1 << 14, MaxChannelsPerTile = 8;

    private const int FewestTilesPerProduct = 64;

    private static readonly WinogradConvolution Instance = new();

    public static bool Suits(Tensor images, Tensor weight)
    {
        if (!Accepts(images) || !Accepts(weight) || images.shape is not [long count, long channels, long height, long width]) return false;
        bool isLarge = channels * height * width >= FewestValues;
        bool hasManyTiles = channels <= MaxChannelsPerTile * WinogradTiles.CountTiles(count, height, width);
        return isLarge && hasManyTiles && FitsTiles(channels) && FitsTiles(weight.size(0));

        static bool FitsTiles(long channels) => channels % Vector<float>.Count == 0 && channels <= WinogradTiles.MaxChannels;
    }

    /// <summary>Convolves images [n, in, height, width] with a weight [out, in, 3, 3]. The result has its channels last.</summary>
    public static Tensor Apply(Tensor images, Tensor weight, Tensor? bias) =>
        bias is null ? Instance.Run(images, weight) : Instance.Run(images, weight, bias);

    protected override Tensor Forward(Tensor[] inputs, List<Tensor> saved)
    {
        saved.AddRange(inputs);
        Tensor filters = TransformFilters(inputs[1].permute(2, 3, 1, 0));
        return Convolve(inputs[0], filters, inputs.ElementAtOrDefault(2), use: null);
    }

    // The images' gradient is a convolution of the output's gradient with mirrored filters. The gradient of these filters takes the same
    // coefficients, with the images in the place of that convolution's output.
    protected override Tensor[] Backward(Tensor gradient, List<Tensor> saved)
    {
        var images = new WinogradTiles(ToPixels(saved[0]));
        Tensor filters = TransformFilters(saved[1].permute(2, 3, 0, 1).contiguous().flip(0, 1));    // [36, out, in]
        Tensor ofFilters = zeros_like(filters);
        Tensor ofImages = Convolve(gradient, filters, bias: null, AddFilterGradient);
        Tensor ofMirrored = WinogradTransforms.CreateFilterMatrix().t().mm(ofFilters.flatten(1));   // [9, out × in]
        Tensor ofWeight = ofMirrored.flip(0).t().contiguous().view(saved[1].shape);
        bool hasBias = saved.Count > 2;
        return hasBias ? [ofImages, ofWeight, gradient.sum([0, 2, 3])] : [ofImages, ofWeight];

        void AddFilterGradient(long first, Tensor coefficients) =>
            ofFilters.add_(coefficients.transpose(1, 2).bmm(images.ReadAsOutputs(first, coefficients.size(1))));
    }

    private static Tensor ToPixels(Tensor images) => images.permute(0, 2, 3, 1).contiguous();

    // [3, 3, from, to] to [36, from, to].
    private static Tensor TransformFilters(Tensor filters) =>
        WinogradTransforms.CreateFilterMatrix().mm(filters.contiguous().view(Side * Side, -1)).unflatten(1, filters.shape[2..]);

    /// <summary>Convolves a few tiles at a time, whose coefficients stay in the cache, and passes these to a function too.</summary>
    private static Tensor Convolve(Tensor images, Tensor filters, Tensor? bias, Action<long, Tensor>? use)
    {
        long channels = filters.size(2);
        Tensor output = empty([images.size(0), images.size(2), images.size(3), channels], float32, CPU);
        WinogradTiles source = new(ToPixels(images)), target = new(output);
        var offsets = new FloatRows(bias?.contiguous() ?? zeros(channels, float32, CPU));
        // With an even count, a tile's 36 coefficients would compete for few sets of the cache.
        long step = Math.Max(FewestTilesPerProduct * get_num_threads(), channels) | 1;
        for (long first = 0; first < source.Count; first += step)
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor coefficients = source.ReadAsInputs(first, Math.Min(step, source.Count - first));
            using (Tensor products = coefficients.bmm(filters)) target.Write(first, products, offsets);
            use?.Invoke(first, coefficients);
        }

        return output.permute(0, 3, 1, 2);
    }
}
