using System.Numerics;
using System.Text.Json.Nodes;
using Microsoft.ML.OnnxRuntime;
using Skein.Data.Images;
using Skein.Preprocessing.Images;

namespace Skein.Edge;

/// <summary>Segments photos and volumes of any size, with a segmenter that Skein has exported. Thread-safe.</summary>
public sealed class EdgeSegmenter : IDisposable
{
    internal const string Task = "segmentation", Logits = "logits";

    private const int RgbBits = 0xFFFFFF;

    private readonly OnnxModel model;
    private readonly PixelInput input;
    private readonly int neighbors, modalities;
    private readonly SliceGrid grid;
    private int hasWarned;

    internal EdgeSegmenter(OnnxModel model)
    {
        this.model = model;
        Labels = model.ReadLabels();
        (neighbors, MaskValues) = model.ReadMetadata(OnnxModel.DescriptionKey, ReadSettings);
        grid = model.ReadMetadata(OnnxModel.DescriptionKey, ReadGrid);
        modalities = model.ReadMetadata(OnnxModel.DescriptionKey, CountModalities);
        bool isDescribed = Labels.Count is > 1 and <= byte.MaxValue && MaskValues.Count == Labels.Count
            && neighbors is >= 0 and <= SliceStack.MaxNeighbors && modalities is > 0 and <= SliceStack.MaxModalities;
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

    /// <summary>
    /// Called for the first scan whose scale is guessed, because the model has a spacing and the call has no <see cref="ScanAxes"/>. The
    /// default writes to standard error.
    /// </summary>
    public Action<string> Warning { get; set; } = static text => Console.Error.WriteLine($"warning: {text}");

    /// <summary>The bytes of one slice with its neighbors.</summary>
    internal int StackLength => SliceLength * Depth;

    private int Depth => modalities * ((2 * neighbors) + 1);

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
    public byte[] Segment(ReadOnlySpan<byte> pixels, int height, int width) => Segment(pixels, slices: 1, height, width);

    /// <summary>Returns the mask of an 8-bit DICOM series or clip: each pixel's index in <see cref="Labels"/>, in the same order.</summary>
    /// <param name="pixels">Slice after slice, each like an image.</param>
    /// <param name="slices">The number of slices.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The bytes are not a volume of this size.</exception>
    public byte[] Segment(ReadOnlySpan<byte> pixels, int slices, int height, int width) =>
        Run(pixels, [width, height, slices], axes: null);

    /// <summary>Returns the mask of an 8-bit DICOM series of any orientation and spacing, in the order of its pixels.</summary>
    /// <exception cref="ArgumentException">The bytes are not a volume of this size, or its spacing is implausible.</exception>
    public byte[] Segment(ReadOnlySpan<byte> pixels, int slices, int height, int width, ScanAxes axes)
    {
        ArgumentNullException.ThrowIfNull(axes);
        return Run(pixels, [width, height, slices], axes);
    }

    /// <summary>Returns the mask of a gray scan: each value's index in <see cref="Labels"/>, in the same order.</summary>
    /// <remarks>Without axes, the scan is taken to be as wide as the usual training scan, with a <see cref="Warning"/>.</remarks>
    /// <param name="values">
    /// The whole scan as [slices, height, width], after its file's rescaling, as to Hounsfield units. The model's pixel range is applied
    /// here. Axial slices are ordered as in DICOM: columns towards the patient's left, rows towards the back, and slices towards the head.
    /// A model of several channels takes their volumes one after another.
    /// </param>
    /// <param name="slices">The number of slices; 1 for an X-ray or a 16-bit image.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The values are not a volume of this size.</exception>
    public byte[] Segment(ReadOnlySpan<float> values, int slices, int height, int width) =>
        Run(values, [width, height, slices], axes: null);

    /// <summary>Returns the mask of a gray scan of any orientation and spacing, in the order of its rescaled values.</summary>
    /// <exception cref="ArgumentException">The values are not a volume of this size, or its spacing is implausible.</exception>
    public byte[] Segment(ReadOnlySpan<float> values, int slices, int height, int width, ScanAxes axes)
    {
        ArgumentNullException.ThrowIfNull(axes);
        return Run(values, [width, height, slices], axes);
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

    private static int CountModalities(JsonNode? description) =>
        description?["preprocessing"]?[SliceStack.ModalitiesField]?.AsArray().Count ?? 1;

    private static double CountVoxels(int[] lengths) => lengths.Min() < 1 ? double.NaN : (double)lengths[0] * lengths[1] * lengths[2];

    private static string Describe(int[] lengths) =>
        $"{(lengths[2] == 1 ? "an image" : $"{lengths[2]} slices")} of {lengths[1]} rows and {lengths[0]} columns";

    private SliceGrid ReadGrid(JsonNode? description) => SliceGrid.Parse(
        name => description?["preprocessing"]?[name]?.ToString(),
        problem => new InvalidDataException($"{model.Name} is damaged: {problem}"));

    private byte[] Run(ReadOnlySpan<float> values, int[] lengths, ScanAxes? axes)
    {
        if (modalities * CountVoxels(lengths) != values.Length)
        {
            string channels = modalities > 1 ? $"{modalities} channels, each of " : "";
            throw new ArgumentException($"{values.Length} values are not {channels}{Describe(lengths)}");
        }

        ScanTransform transform = Plan(lengths, axes?.Geometry);
        var canvases = new byte[modalities][];
        for (int at = 0, length = values.Length / modalities; at < modalities; at++)
        {
            PixelRange range = SliceStack.ChooseRange(input.Range, at) ?? PixelRange.OwnPercentiles;
            canvases[at] = Paint(input with { Range = null }, range.ToPixels(values.Slice(at * length, length)), transform);
        }

        return transform.Segment(SliceStack.Interleave(canvases), neighbors, batchSize: 1, ComputeLogits);
    }

    private byte[] Run(ReadOnlySpan<byte> pixels, int[] lengths, ScanAxes? axes)
    {
        if (modalities > 1) throw new ArgumentException($"the model reads scans of {modalities} channels: pass their values as floats");
        if (pixels.Length / CountVoxels(lengths) is not (RgbaPixels.Gray or RgbaPixels.Rgb or RgbaPixels.Rgba))
        {
            throw new ArgumentException($"{pixels.Length} bytes are not {Describe(lengths)} with 1, 3 or 4 channels");
        }

        ScanTransform transform = Plan(lengths, axes?.Geometry);
        return transform.Segment(Paint(input, pixels, transform), neighbors, batchSize: 1, ComputeLogits);
    }

    private static byte[] Paint(PixelInput target, ReadOnlySpan<byte> pixels, ScanTransform transform)
    {
        (int slices, int height, int width) = transform.Order.Size;
        PixelInput content = target with { Height = transform.Box.Content.Height, Width = transform.Box.Content.Width };
        byte[] turned = transform.Order.IsStored ? [] : new byte[pixels.Length / slices];
        var resized = new byte[slices][];
        for (int slice = 0, length = pixels.Length / slices; slice < slices; slice++)
        {
            if (turned is not []) transform.Order.ReadSlice(pixels, slice, turned.AsSpan());
            resized[slice] = content.Fit(turned is [] ? pixels.Slice(slice * length, length) : turned, height, width);
        }

        return transform.Paint((slice, canvas) => resized[slice].CopyTo(canvas), target.Channels);
    }

    private ScanTransform PlanWithoutAxes(int[] lengths)
    {
        ScanTransform transform = grid.Plan(new(lengths), Vector2.Zero, (input.Height, input.Width));
        if (transform.GuessesScale && Interlocked.Exchange(ref hasWarned, 1) == 0)
        {
            Warning(
                $"{model.Name} takes a scan without axes to span {grid.Spacing * Math.Max(input.Height, input.Width):0.#} mm in the "
                + $"standard orientation, so a cropped or turned scan gets a wrong mask: pass {nameof(ScanAxes)} to {nameof(Segment)}");
        }

        return transform;
    }

    private ScanTransform Plan(int[] lengths, VolumeGeometry? geometry)
    {
        if (geometry is null) return PlanWithoutAxes(lengths);
        VoxelOrder order = geometry.ChooseView(lengths, grid.Plane);
        Vector2 spacing = geometry.Turn(order.Axes).Spacing;
        ScanTransform transform = grid.Plan(order, spacing, (input.Height, input.Width));
        if (!transform.GuessesScale) return transform;
        throw new ArgumentException(
            $"the scan is {spacing.X * order.Size.Width} mm wide, and the model's are about {grid.Spacing * input.Width:0.###} mm: give "
            + "its axes in millimeters");
    }
}
