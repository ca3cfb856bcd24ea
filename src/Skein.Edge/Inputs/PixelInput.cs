using System.Buffers;
using Skein.Data.Images;
using Skein.Preprocessing.Images;
using static Skein.Preprocessing.Images.RgbaPixels;

namespace Skein.Edge.Inputs;

/// <summary>The input of an exported image model, to which images of any size are resized as the training images were.</summary>
/// <param name="Height">The model's number of rows.</param>
/// <param name="Width">Its number of columns.</param>
/// <param name="Channels">1 for gray, 3 for RGB.</param>
internal sealed record PixelInput(int Height, int Width, int Channels)
{
    private const int LargestSide = 4096;

    private static readonly bool[] True = [true];

    /// <summary>Whether a fourth channel is padding. Otherwise transparent pixels are put on white.</summary>
    public bool IgnoresAlpha { get; init; }

    /// <summary>The range by which callers map the values of scans to pixels; null if the model has learned from 8-bit images.</summary>
    public PixelRange? ScanRange => MapsBytes ? null : Range;

    /// <summary>The model's range, or null.</summary>
    public PixelRange? Range { get; init; }

    /// <summary>Whether an image of another shape is padded. Otherwise it is stretched.</summary>
    public bool KeepsProportions { get; init; }

    /// <summary>Whether the model has learned from slices in the standard orientation.</summary>
    public bool TurnsScans { get; init; }

    public InputCanvas Canvas => new(Height, Width, KeepsProportions);

    private bool MapsBytes => Range is { IncludesBytes: true };

    /// <summary>Returns the input of a model; null unless it takes gray or RGB pixels of one size.</summary>
    /// <param name="model">The model.</param>
    /// <param name="depth">The number of slices whose channels it takes together.</param>
    public static PixelInput? Of(OnnxModel model, int depth = 1) =>
        RawInputs.TakesImages(model)
        && model.Inputs[0].Shape is [_, > 0 and <= LargestSide, > 0 and <= LargestSide, var channels] shape
        && (channels == Gray * depth || channels == Rgb * depth)
            ? new((int)shape[1], (int)shape[2], (int)channels / depth) { Range = ReadRange(model), TurnsScans = ReadTurnsScans(model) }
            : null;

    /// <summary>Converts one image of gray, RGB or RGBA pixels.</summary>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public Dictionary<string, OnnxTensor> Convert(ReadOnlySpan<byte> pixels, int height, int width) =>
        ToTensors(Fit(pixels, height, width), swapsSides: Canvas.Orient((height, width)) != Canvas);

    /// <summary>Returns the model's inputs for any number of fitted images.</summary>
    public Dictionary<string, OnnxTensor> ToTensors(byte[] fitted, bool swapsSides)
    {
        int count = fitted.Length / (Height * Width * Channels);
        Dictionary<string, OnnxTensor> inputs = new() { [RawInputs.Image] = new(fitted, count, Height, Width, Channels) };
        if (swapsSides) inputs[OnnxModel.SwapSides] = new(True);
        return inputs;
    }

    /// <summary>Turns a slice to the standard orientation.</summary>
    /// <exception cref="ArgumentException">The bytes are not an image of this size, or the model knows no orientation.</exception>
    public (byte[] Pixels, VoxelOrder View) Turn(ReadOnlySpan<byte> pixels, int height, int width, ScanAxes axes)
    {
        CountChannels(pixels.Length, height, width);
        VoxelOrder view = axes.Geometry.TurnFrames([width, height, 1]);
        if (!TurnsScans && !view.IsStored)
        {
            throw new ArgumentException(
                "the model has learned from images as they were stored, so it may swap left and right in a slice of this orientation: "
                + "train a new one on DICOM files, or pass no axes");
        }

        var turned = new byte[pixels.Length];
        view.ReadSlice(pixels, 0, turned.AsSpan());
        return (turned, view);
    }

    /// <inheritdoc cref="Convert"/>
    public byte[] Fit(ReadOnlySpan<byte> pixels, int height, int width)
    {
        int channels = CountChannels(pixels.Length, height, width);
        if (!MapsBytes && (height, width, channels) == (Height, Width, Channels)) return pixels.ToArray();
        var fitted = new byte[Height * Width * Channels];
        byte[]? opaque = null;
        if (channels == Rgba && !IgnoresAlpha)
        {
            opaque = ArrayPool<byte>.Shared.Rent(pixels.Length);
            Expand(pixels, channels, opaque);
            pixels = opaque.AsSpan(0, pixels.Length);
        }

        Canvas.Orient((height, width)).Draw(pixels, (height, width), Range, fitted);
        if (opaque is not null) ArrayPool<byte>.Shared.Return(opaque);
        return fitted;
    }

    private static PixelRange? ReadRange(OnnxModel model) =>
        model.ReadMetadata(OnnxModel.DescriptionKey, static json => PixelRange.FromJson(json?["preprocessing"]?.AsObject()));

    private static bool ReadTurnsScans(OnnxModel model) =>
        model.ReadMetadata(OnnxModel.DescriptionKey, static json => (bool?)json?["preprocessing"]?[SliceGrid.TurnField] ?? false);

    private static int CountChannels(int bytes, int height, int width)
    {
        long area = height > 0 && width > 0 ? (long)height * width : long.MaxValue;
        (long channels, long rest) = Math.DivRem(bytes, area);
        if (channels is not (Gray or Rgb or Rgba) || rest != 0)
        {
            throw new ArgumentException($"{bytes} bytes are not an image of {height} rows and {width} columns with 1, 3 or 4 channels");
        }

        return (int)channels;
    }
}
