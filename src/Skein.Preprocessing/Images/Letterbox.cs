using System.Numerics;

namespace Skein.Preprocessing.Images;

/// <summary>Takes an image to a network's pixels and back: it is resized to the content, which is centered on a padded canvas.</summary>
/// <param name="Image">The size of the image.</param>
/// <param name="Content">Its size after resizing.</param>
/// <param name="Canvas">Its size after padding; at least the content's.</param>
internal readonly record struct Letterbox((int Height, int Width) Image, (int Height, int Width) Content, (int Height, int Width) Canvas)
{
    /// <summary>The rows of padding above the content.</summary>
    public int Top => (Canvas.Height - Content.Height) / 2;

    /// <summary>The columns of padding before the content.</summary>
    public int Left => (Canvas.Width - Content.Width) / 2;

    /// <summary>The factor by which the image's proportions change; 1 or more.</summary>
    public float Distortion => Math.Max(Scale.X / Scale.Y, Scale.Y / Scale.X);

    private Vector2 Scale => new((float)Content.Width / Image.Width, (float)Content.Height / Image.Height);

    /// <summary>Fills the canvas, whatever the image's proportions.</summary>
    public static Letterbox Stretch((int Height, int Width) image, (int Height, int Width) canvas) => new(image, canvas, canvas);

    /// <summary>Makes the image as large as the canvas allows with its proportions.</summary>
    public static Letterbox Fit((int Height, int Width) image, (int Height, int Width) canvas)
    {
        double scale = Math.Min((double)canvas.Height / image.Height, (double)canvas.Width / image.Width);
        return new(image, (Resize(image.Height), Resize(image.Width)), canvas);

        int Resize(int side) => Math.Max(1, (int)Math.Round(side * scale));
    }

    /// <summary>Maps a box's left, top, right and bottom edge from fractions of the image to fractions of the canvas.</summary>
    public Vector4 ToCanvas(Vector4 edges) => ToFractions((Top, Left)) + (edges * ToFractions(Content));

    /// <summary>Reverses <see cref="ToCanvas"/>, and clips the box. Returns null if it lies in the padding.</summary>
    public Vector4? ToImage(Vector4 edges)
    {
        if (Content == Canvas) return edges;
        var clipped = Vector4.Clamp((edges - ToFractions((Top, Left))) / ToFractions(Content), Vector4.Zero, Vector4.One);
        return clipped.X < clipped.Z && clipped.Y < clipped.W ? clipped : null;
    }

    /// <summary>Returns the image's row and column under each of a grid that covers the canvas; -1 in the padding.</summary>
    public (int[] Rows, int[] Columns) FindNearest(int height, int width) => (
        FindNearest(height, Image.Height, Content.Height, Canvas.Height), FindNearest(width, Image.Width, Content.Width, Canvas.Width));

    /// <summary>Moves the content from the start of a canvas's bytes to its place, and pads it.</summary>
    /// <param name="canvas">Exactly the canvas's pixels, of any number of channels.</param>
    /// <param name="fill">The padding's shade; null repeats the outermost pixels.</param>
    public void Pad(Span<byte> canvas, byte? fill)
    {
        if (Content == Canvas) return;
        int channels = canvas.Length / (Canvas.Height * Canvas.Width);
        int rowBytes = Canvas.Width * channels;
        int contentBytes = Content.Width * channels;
        for (int y = Content.Height - 1; y >= 0; y--)
        {
            Span<byte> row = canvas.Slice((Top + y) * rowBytes, rowBytes);
            canvas.Slice(y * contentBytes, contentBytes).CopyTo(row[(Left * channels)..]);
            PadEnds(row, Left, Content.Width, channels, fill);
        }

        PadEnds(canvas, Top, Content.Height, rowBytes, fill);
    }

    private Vector4 ToFractions((int Y, int X) pixels) =>
        new Vector4(pixels.X, pixels.Y, pixels.X, pixels.Y) / new Vector4(Canvas.Width, Canvas.Height, Canvas.Width, Canvas.Height);

    private static int[] FindNearest(int cells, int image, int content, int canvas)
    {
        // In this fraction of a canvas's pixel, the middles of all cells are whole numbers.
        long parts = 2L * cells;
        var nearest = new int[cells];
        for (int cell = 0; cell < cells; cell++)
        {
            long middle = (((2L * cell) + 1) * canvas) - ((canvas - content) / 2 * parts);
            nearest[cell] = middle < 0 || middle >= content * parts ? -1 : (int)(middle * image / (content * parts));
        }

        return nearest;
    }

    // An item is a pixel or a row.
    private static void PadEnds(Span<byte> items, int first, int count, int itemBytes, byte? fill)
    {
        int start = first * itemBytes;
        int end = (first + count) * itemBytes;
        if (fill is { } shade)
        {
            items[..start].Fill(shade);
            items[end..].Fill(shade);
            return;
        }

        for (int at = start - 1; at >= 0; at--) items[at] = items[at + itemBytes];
        for (int at = end; at < items.Length; at++) items[at] = items[at - itemBytes];
    }
}
