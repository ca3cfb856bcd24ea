using System.Numerics;
using Microsoft.ML.OnnxRuntime;
using Skein.Data.Images;
using Skein.Preprocessing.Images;

namespace Skein.Edge;

/// <summary>Finds objects in images of any size, with a detector that Skein has exported. Thread-safe.</summary>
public sealed class EdgeDetector : IDisposable
{
    private const string Boxes = "boxes", Scores = "scores", Classes = "classes";
    private const int Edges = 4;

    private readonly OnnxModel model;
    private readonly PixelInput input;

    internal EdgeDetector(OnnxModel model)
    {
        this.model = model;
        if (PixelInput.Of(model) is not { Channels: RgbaPixels.Rgb } image
            || model.Outputs.FirstOrDefault(static output => output.Name == Boxes) is not { Shape: [_, var max, _] })
        {
            throw NoDetector(model.Name);
        }

        bool pads = model.ReadMetadata(OnnxModel.DescriptionKey, static json => InputCanvas.ReadKeepsProportions(json?["preprocessing"]));
        input = image with { IgnoresAlpha = true, KeepsProportions = pads };
        MaxBoxes = (int)max;
        Labels = model.ReadLabels() is [_, ..] labels ? labels : throw NoDetector(model.Name);
    }

    /// <summary>The classes, spelled as in the training data.</summary>
    public IReadOnlyList<string> Labels { get; }

    /// <summary>The limit of <c>skein export --max-boxes</c>. An image in which so many objects are found may have more.</summary>
    public int MaxBoxes { get; }

    /// <inheritdoc cref="EdgePredictor.PixelRange"/>
    public PixelRange? PixelRange => input.ScanRange;

    /// <inheritdoc cref="OnnxModel.Open(string, int)"/>
    public static EdgeDetector Open(string path, int threads = 0) => Open(path, configure: null, threads);

    /// <inheritdoc cref="OnnxModel.Open(string, Action{SessionOptions}, int)"/>
    public static EdgeDetector Open(string path, Action<SessionOptions>? configure, int threads = 0) =>
        OnnxModel.Open(path, configure, threads).HandTo(static model => new EdgeDetector(model));

    /// <summary>Returns the objects in an upright image, best first. The image is resized as the training images were.</summary>
    /// <param name="pixels">Row after row, with the channels of a pixel together: gray, RGB, or RGBA whose alpha is ignored.</param>
    /// <param name="height">The number of rows.</param>
    /// <param name="width">The number of columns.</param>
    /// <exception cref="ArgumentException">The bytes are not an image of this size.</exception>
    public IReadOnlyList<DetectedObject> Detect(ReadOnlySpan<byte> pixels, int height, int width) =>
        Run(input.Convert(pixels, height, width), (height, width));

    /// <summary>Returns the objects in a DICOM slice of any orientation, best first. The boxes refer to the given pixels.</summary>
    /// <exception cref="ArgumentException">
    /// The bytes are not an image of this size, or the slice needs turning, but the model has learned from images as they were stored.
    /// </exception>
    public IReadOnlyList<DetectedObject> Detect(ReadOnlySpan<byte> pixels, int height, int width, ScanAxes axes)
    {
        ArgumentNullException.ThrowIfNull(axes);
        (byte[] turned, VoxelOrder view) = input.Turn(pixels, height, width, axes);
        return Run(input.Convert(turned, view.Size.Height, view.Size.Width), (height, width), view);
    }

    /// <summary>Returns the objects in a frame of a clip or camera, best first.</summary>
    public IReadOnlyList<DetectedObject> Detect(VideoFrame frame)
    {
        ArgumentNullException.ThrowIfNull(frame);
        return Run(frame.ConvertFor(input), (frame.Height, frame.Width));
    }

    /// <summary>
    /// Returns whether images of this size differ so much in shape from the training images that objects may be missed. A square
    /// frame shrinks to fit a wide input, and a detector that does not pad its images stretches any other shape.
    /// </summary>
    /// <exception cref="ArgumentOutOfRangeException">A side is below 1.</exception>
    public bool Distorts(int height, int width)
    {
        ArgumentOutOfRangeException.ThrowIfNegativeOrZero(height);
        ArgumentOutOfRangeException.ThrowIfNegativeOrZero(width);
        return input.Canvas.Orient((height, width)).Distorts((height, width));
    }

    /// <summary>Frees the model.</summary>
    public void Dispose() => model.Dispose();

    /// <summary>Returns each image's objects in a detector's outputs, in the pixels of images of a size.</summary>
    /// <exception cref="InvalidDataException">The outputs are not a detector's.</exception>
    internal static List<DetectedObject>[] ReadBoxes(
        string name, IReadOnlyDictionary<string, OnnxTensor> outputs, int images, IReadOnlyList<string> labels, ScanTransform transform,
        (int Height, int Width) size)
    {
        if (outputs.GetValueOrDefault(Boxes)?.Values is not float[] edges || outputs.GetValueOrDefault(Scores)?.Values is not float[] scores
            || outputs.GetValueOrDefault(Classes)?.Values is not long[] classes || classes.Any(label => label >= labels.Count)
            || classes.Length != scores.Length || edges.Length != Edges * scores.Length || scores.Length % images != 0)
        {
            throw NoDetector(name);
        }

        List<DetectedObject>[] found = [.. Enumerable.Range(0, images).Select(static _ => new List<DetectedObject>())];
        for (int i = 0; i < classes.Length; i++)
        {
            if (classes[i] < 0) continue;
            if (transform.ToImage(new Vector4(edges.AsSpan(i * Edges, Edges))) is not { } box) continue;
            (float across, float down) = ((box.Z - box.X) * size.Width, (box.W - box.Y) * size.Height);
            found[i / (classes.Length / images)].Add(
                new(labels[(int)classes[i]], scores[i], box.X * size.Width, box.Y * size.Height, across, down));
        }

        return found;
    }

    private List<DetectedObject> Run(Dictionary<string, OnnxTensor> inputs, (int Height, int Width) size, VoxelOrder? view = null)
    {
        view ??= VoxelOrder.OfPicture(size);
        ScanTransform transform = input.Canvas.Orient(view.SliceSize).Plan(view);
        return ReadBoxes(model.Name, model.Run(inputs), 1, Labels, transform, size)[0];
    }

    private static InvalidDataException NoDetector(string name) =>
        new($"{name} is not a detector from 'skein export': run it with {nameof(EdgePredictor)} or {nameof(OnnxModel)} instead");
}

/// <summary>An object that <see cref="EdgeDetector"/> has found. Its box is in pixels of the image, from the top left corner.</summary>
/// <param name="Label">Its class.</param>
/// <param name="Score">The model's confidence, from 0 to 1.</param>
/// <param name="X">The box's left edge.</param>
/// <param name="Y">The box's top edge.</param>
/// <param name="Width">The box's width.</param>
/// <param name="Height">The box's height.</param>
public sealed record DetectedObject(string Label, float Score, float X, float Y, float Width, float Height);
