namespace Skein.Data.Images;

/// <summary>The size of decoded images, whose pixels are bytes in the order [height, width, channels].</summary>
/// <param name="Height">The number of rows, 1 or more.</param>
/// <param name="Width">The number of columns, 1 or more.</param>
/// <param name="Channels">1 for gray, 3 for red, green and blue.</param>
public readonly record struct ImageShape(int Height, int Width, int Channels)
{
    /// <summary>The number of bytes of one image.</summary>
    public int Length => checked(Height * Width * Channels);

    /// <summary>The value of a 16-bit PNG that becomes white; 0 keeps the high byte.</summary>
    internal int WhiteLevel { get; init; }

    /// <summary>Returns the shape as people write it, such as <c>640×480 RGB</c>.</summary>
    public override string ToString() => $"{Width}×{Height} {(Channels == 1 ? "gray" : "RGB")}";
}
