using Skein.Preprocessing.Images;

namespace Skein.Data.Images;

/// <summary>The size of decoded images, whose pixels are bytes in the order [height, width, channels].</summary>
/// <param name="Height">The number of rows, 1 or more.</param>
/// <param name="Width">The number of columns, 1 or more.</param>
/// <param name="Channels">1 for gray, 3 for red, green and blue.</param>
public readonly record struct ImageShape(int Height, int Width, int Channels)
{
    /// <summary>The number of bytes of one image.</summary>
    public int Length => checked(Height * Width * Channels);

    /// <summary>Whether a classifier or a detector turns DICOM slices to the standard orientation, as all models turn NIfTI.</summary>
    internal bool TurnsScans { get; init; }

    /// <summary>The value that becomes white in a model of an earlier release; otherwise 0.</summary>
    internal int WhiteLevel { get; init; }

    /// <summary>The values that become black and white, or null.</summary>
    internal PixelRange? Range { get; init; }

    /// <summary>The range of either kind. Without one, a 16-bit PNG keeps its high byte, and a scan takes its own percentiles.</summary>
    internal PixelRange? Mapping => Range ?? (WhiteLevel > 0 ? new(0, WhiteLevel) : null);

    /// <summary>Whether an image of other proportions is padded to this shape. Otherwise it is stretched.</summary>
    internal bool KeepsProportions { get; init; }

    internal InputCanvas Canvas => new(Height, Width, KeepsProportions);

    /// <inheritdoc cref="InputCanvas.Orient"/>
    internal ImageShape Orient((int Height, int Width) image)
    {
        (int height, int width, _) = Canvas.Orient(image);
        return this with { Height = height, Width = width };
    }

    /// <summary>Returns the shape as people write it, such as <c>640×480 RGB</c>.</summary>
    public override string ToString() => $"{Width}×{Height} {(Channels == 1 ? "gray" : "RGB")}";
}
