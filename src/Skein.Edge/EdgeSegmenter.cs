using System.Text.Json.Nodes;
using Microsoft.ML.OnnxRuntime;
using Skein.Data.Images;
using Skein.Edge.Inputs;

namespace Skein.Edge;

/// <summary>Segments photos and volumes of any size, with a segmenter that Skein has exported. Thread-safe.</summary>
public sealed class EdgeSegmenter : IDisposable
{
    internal const string Task = "segmentation", Logits = "logits";

    private const int RgbBits = 0xFFFFFF;

    private readonly OnnxModel model;
    private readonly PixelInput input;
    private readonly int neighbors;

    internal EdgeSegmenter(OnnxModel model)
    {
        this.model = model;
        Labels = model.ReadLabels();
        (neighbors, MaskValues) = model.ReadMetadata(OnnxModel.DescriptionKey, ReadSettings);
        bool isDescribed = Labels.Count is > 1 and <= byte.MaxValue && MaskValues.Count == Labels.Count
            && neighbors is >= 0 and <= SliceStack.MostNeighbors;
        if (!isDescribed || PixelInput.Of(model, Depth) is not { } image)
        {
            throw new InvalidDataException(
                $"{model.Name} is not a segmenter from 'skein export': run it with {nameof(EdgePredictor)} or {nameof(OnnxModel)} instead");
        }

        input = image;
    }

    /// <summary>The classes. The first is the background.</summary>
    public IReadOnlyList<string> Labels { get; }

    /// <summary>Each class's value in the masks that <c>skein predict</c> writes: a gray value, or a color as 0xRRGGBB.</summary>
    public IReadOnlyList<int> MaskValues { get; }

    /// <summary>The bytes of one slice with its neighbors.</summary>
    internal int StackLength => SliceLength * Depth;

    private int Depth => (2 * neighbors) + 1;

    private int SliceLength => input.Height * input.Width * input.Channels;

    /// <inheritdoc cref="OnnxModel.Open(string, int)"/>
    public static EdgeSegmenter Open(string path, int threads = 0) => Open(path, configure: null, threads);

    /// <inheritdoc cref="OnnxModel.Open(string, Action{SessionOptions}, int)"/>
    public static EdgeSegmenter Open(string path, Action<SessionOptions>? configure, int threads = 0) =>
        OnnxModel.Open(path, configure, threads).HandTo(static model => new EdgeSegmenter(model));

    /// <summary>Returns the mask of an upright 8-bit image: each pixel's index in <see cref="Labels"/>, row after row.</summary>
    /// <param name="pixels">Row after row, with the channels of a pixel together: gray, RGB, or RGBA that is put on white.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public byte[] Segment(ReadOnlySpan<byte> pixels, int height, int width) => Run(input.Fit(pixels, height, width), height, width);

    /// <summary>Returns the mask of an 8-bit DICOM series or clip: each pixel's index in <see cref="Labels"/>, in the same order.</summary>
    /// <param name="pixels">Slice after slice, each like an image.</param>
    /// <param name="slices">The number of slices.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The bytes are not a volume of this size.</exception>
    public byte[] Segment(ReadOnlySpan<byte> pixels, int slices, int height, int width)
    {
        if (slices < 1 || pixels.Length % slices != 0) throw new ArgumentException($"{pixels.Length} bytes are not {slices} equal slices");
        return Run(FitSlices(input, pixels, slices, height, width), height, width);
    }

    /// <summary>Returns the mask of a gray scan: each value's index in <see cref="Labels"/>, in the same order.</summary>
    /// <param name="values">
    /// The whole scan as [slices, height, width], after its file's rescaling, as to Hounsfield units. The model's pixel range is applied
    /// here. Axial slices are ordered as in DICOM: columns towards the patient's left, rows towards the back, and slices towards the head.
    /// </param>
    /// <param name="slices">The number of slices; 1 for an X-ray or a 16-bit image.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The values are not a volume of this size.</exception>
    public byte[] Segment(ReadOnlySpan<float> values, int slices, int height, int width)
    {
        if (slices < 1 || height < 1 || width < 1 || (double)slices * height * width != values.Length)
        {
            throw new ArgumentException($"{values.Length} values are not {slices} slices of {height} rows and {width} columns");
        }

        byte[] shades = (input.Range ?? PixelRange.OwnPercentiles).ToPixels(values);
        return Run(FitSlices(input with { Range = null }, shades, slices, height, width), height, width);
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    /// <summary>Returns the logits of slices at the model's size, each with its neighbors.</summary>
    /// <exception cref="InvalidDataException">The file's graph does not match its metadata.</exception>
    internal float[] ComputeLogits(byte[] stacks)
    {
        var images = new OnnxTensor(stacks, stacks.Length / StackLength, input.Height, input.Width, input.Channels * Depth);
        var inputs = new Dictionary<string, OnnxTensor> { [RawInputs.Image] = images };
        return model.RunRows(inputs, Logits, Labels.Count * input.Height * input.Width);
    }

    private static (int Neighbors, int[] Values) ReadSettings(JsonNode? description)
    {
        JsonNode? preprocessing = description?["preprocessing"];
        JsonArray values = preprocessing?["mask_values"]?.AsArray() ?? [];
        return ((int?)preprocessing?[SliceStack.Field] ?? 0, [.. values.Select(static value => (int?)value & RgbBits).OfType<int>()]);
    }

    private byte[] FitSlices(PixelInput target, ReadOnlySpan<byte> pixels, int slices, int height, int width)
    {
        var resized = new byte[checked(slices * SliceLength)];
        int length = pixels.Length / slices;
        for (int slice = 0; slice < slices; slice++)
        {
            target.Fit(pixels.Slice(slice * length, length), height, width).CopyTo(resized, slice * SliceLength);
        }

        return resized;
    }

    private byte[] Run(byte[] resized, int height, int width)
    {
        int slices = resized.Length / SliceLength;
        int area = height * width;
        var classes = new byte[slices * area];
        var stack = new byte[StackLength];
        for (int slice = 0; slice < slices; slice++)
        {
            SliceStack.Write(resized, SliceLength, slice, neighbors, stack);
            MaskResize.ToClasses(ComputeLogits(stack), (input.Height, input.Width), classes.AsSpan(slice * area, area), (height, width));
        }

        return classes;
    }
}
