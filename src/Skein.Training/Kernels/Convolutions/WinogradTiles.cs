using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Training.Kernels.Cpu;
using static Skein.Training.Kernels.Convolutions.WinogradTransforms;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Convolutions;

/// <summary>Converts between the 4×4 tiles of a batch of images and their coefficients [36, tiles, channels].</summary>
/// <param name="pixels">Contiguous, [n, height, width, channels]. The channels fill whole vectors. The caller keeps it alive.</param>
[SkipLocalsInit]
internal sealed unsafe class WinogradTiles(Tensor pixels)
{
    public const int Coefficients = Inputs * Inputs;

    /// <summary>Limits the copy of a tile on the stack to 144 KiB.</summary>
    public const int MaxChannels = 1024;

    private readonly FloatRows rows = new(pixels);
    private readonly int height = (int)pixels.size(1), width = (int)pixels.size(2), channels = (int)pixels.size(3);

    private delegate void TileTransform(Window tile, float* coefficients, nint step);

    public long Count { get; } = CountTiles(pixels.size(0), pixels.size(1), pixels.size(2));

    private static int Lanes => Vector<float>.Count;

    public static long CountTiles(long images, long height, long width) => images * CountAlong(height) * CountAlong(width);

    /// <summary>Returns the coefficients of some tiles, each with the border of one pixel that a convolution reads.</summary>
    public Tensor ReadAsInputs(long first, long count) => Transform(first, Allocate(count), ReadInputTile);

    /// <summary>Applies the adjoint of <see cref="Write"/> to some tiles.</summary>
    public Tensor ReadAsOutputs(long first, long count) => Transform(first, Allocate(count), ReadOutputTile);

    /// <summary>Sets some tiles from their contiguous coefficients, plus a bias for each channel.</summary>
    public void Write(long first, Tensor coefficients, FloatRows bias) =>
        Transform(first, coefficients, (tile, source, step) => WriteTile(tile, source, step, bias[0]));

    private static long CountAlong(long side) => (side + Outputs - 1) / Outputs;

    private Tensor Allocate(long count) => empty(Coefficients, count, channels, float32, CPU);

    private Tensor Transform(long first, Tensor coefficients, TileTransform transform)
    {
        var planes = new FloatRows(coefficients);
        long count = coefficients.size(1);
        FloatRows.Repeat(count, Coefficients * channels, at => transform(Locate(first + at), planes[at], (nint)(count * channels)));
        return coefficients;
    }

    private Window Locate(long tile)
    {
        (long strip, long column) = Math.DivRem(tile, CountAlong(width));
        (long image, long row) = Math.DivRem(strip, CountAlong(height));
        return new(image, (int)row * Outputs, (int)column * Outputs, Outputs);
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void ReadInputTile(Window tile, float* target, nint step)
    {
        float* padded = stackalloc float[Coefficients * channels];
        float* half = stackalloc float[Coefficients * Lanes];
        float* source = Open(new(tile.Image, tile.Top - 1, tile.Left - 1, Inputs), padded, out nint rowStep);
        for (nint c = 0; c < channels; c += Lanes)
        {
            for (nint y = 0; y < Inputs; y++) TransformInputs(source + (y * rowStep) + c, channels, half + (y * Inputs * Lanes), Lanes);
            for (nint x = 0; x < Inputs; x++) TransformInputs(half + (x * Lanes), Inputs * Lanes, target + (x * step) + c, Inputs * step);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void ReadOutputTile(Window tile, float* target, nint step)
    {
        float* padded = stackalloc float[Outputs * Outputs * channels];
        float* half = stackalloc float[Coefficients * Lanes];
        float* source = Open(tile, padded, out nint rowStep);
        for (nint c = 0; c < channels; c += Lanes)
        {
            for (nint y = 0; y < Outputs; y++) TransformOutputs(source + (y * rowStep) + c, channels, half + (y * Inputs * Lanes), Lanes);
            for (nint x = 0; x < Inputs; x++) TransformOutputs(half + (x * Lanes), Inputs * Lanes, target + (x * step) + c, Inputs * step);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void WriteTile(Window tile, float* source, nint step, float* bias)
    {
        float* padded = stackalloc float[Outputs * Outputs * channels];
        float* half = stackalloc float[Coefficients * Lanes];
        float* target = Open(tile, padded, out nint rowStep);
        for (nint c = 0; c < channels; c += Lanes)
        {
            for (nint x = 0; x < Inputs; x++)
            {
                RestoreOutputs(source + (x * step) + c, Inputs * step, half + (x * Lanes), Inputs * Lanes, bias: default);
            }

            for (nint y = 0; y < Outputs; y++)
            {
                RestoreOutputs(half + (y * Inputs * Lanes), Lanes, target + (y * rowStep) + c, channels, Vector.Load(bias + c));
            }
        }

        if (target == padded) CopyOverlap(tile, padded, toImage: true);
    }

    /// <summary>Returns a window's first pixel: in the image, or in a copy with zeros where the window crosses the border.</summary>
    private float* Open(Window window, float* padded, out nint rowStep)
    {
        bool isInside = window is { Top: >= 0, Left: >= 0 } && window.Top + window.Side <= height && window.Left + window.Side <= width;
        rowStep = (nint)channels * (isInside ? width : window.Side);
        if (isInside) return FindPixel(window.Image, window.Top, window.Left);
        new Span<float>(padded, window.Side * window.Side * channels).Clear();
        CopyOverlap(window, padded, toImage: false);
        return padded;
    }

    private void CopyOverlap(Window window, float* padded, bool toImage)
    {
        int left = Math.Max(window.Left, 0);
        int length = (Math.Min(window.Left + window.Side, width) - left) * channels;
        for (int y = Math.Max(window.Top, 0); y < Math.Min(window.Top + window.Side, height); y++)
        {
            int offset = ((y - window.Top) * window.Side) + left - window.Left;
            var ofCopy = new Span<float>(padded + (offset * channels), length);
            var ofImage = new Span<float>(FindPixel(window.Image, y, left), length);
            if (toImage) ofCopy.CopyTo(ofImage);
            else ofImage.CopyTo(ofCopy);
        }
    }

    private float* FindPixel(long image, int y, int x) => rows[(((image * height) + y) * width) + x];

    private readonly record struct Window(long Image, int Top, int Left, int Side);
}
