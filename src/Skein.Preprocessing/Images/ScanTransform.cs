using System.Numerics;

namespace Skein.Preprocessing.Images;

/// <summary>
/// Takes a photo or a volume to a network, and its mask or boxes back. The stored voxels are turned into slices, each slice is resized and
/// padded to a canvas, and a canvas that exceeds the input is cut into overlapping tiles. A segmenter's <see cref="SliceGrid"/> or a
/// detector's <see cref="InputCanvas"/> plans it.
/// </summary>
/// <param name="Order">From the stored voxels to the slices.</param>
/// <param name="Box">From a slice to its canvas.</param>
/// <param name="Input">The size of a tile.</param>
internal sealed record ScanTransform(VoxelOrder Order, Letterbox Box, (int Height, int Width) Input)
{
    /// <summary>Whether the model has a spacing, but the image has none that is plausible.</summary>
    public bool GuessesScale { get; init; }

    private int Slices => Order.Size.Slices;

    private int CanvasArea => Box.Canvas.Height * Box.Canvas.Width;

    /// <summary>Maps a box's left, top, right and bottom edge from fractions of a stored slice to fractions of its canvas.</summary>
    public Vector4 ToCanvas(Vector4 edges) => Box.ToCanvas(Mirror(Transpose(edges)));

    /// <summary>Reverses <see cref="ToCanvas"/>, and clips the box. Returns null if it lies in the padding.</summary>
    public Vector4? ToImage(Vector4 edges) => Box.ToImage(edges) is { } inside ? Transpose(Mirror(inside)) : null;

    /// <summary>Returns the canvases [slices, height, width, channels], given a reader of slices at the content's size.</summary>
    public byte[] Paint(SliceReader<byte> readContent, int channels)
    {
        int length = CanvasArea * channels;
        var canvases = new byte[checked(Slices * length)];
        for (int slice = 0; slice < Slices; slice++)
        {
            Span<byte> canvas = canvases.AsSpan(slice * length, length);
            readContent(slice, canvas[..(Box.Content.Height * Box.Content.Width * channels)]);
            // A constant would draw an edge where a cropped organ has none.
            Box.Pad(canvas, fill: null);
        }

        return canvases;
    }

    /// <summary>Returns the class of each voxel, in the stored order.</summary>
    /// <param name="canvases">The result of <see cref="Paint"/>.</param>
    /// <param name="neighbors">The slices on each side that are further channels.</param>
    /// <param name="batchSize">The most tiles in a call of the network.</param>
    /// <param name="run">Maps tiles [n, height, width, channels] to logits [n, classes, height, width].</param>
    public byte[] Segment(byte[] canvases, int neighbors, int batchSize, Func<byte[], float[]> run)
    {
        Tile[] tiles =
        [
            .. from rows in Divide(Box.Content.Height, Input.Height, Box.Top)
               from columns in Divide(Box.Content.Width, Input.Width, Box.Left)
               select new Tile(rows, columns),
        ];
        var mask = new byte[Box.Image.Height * Box.Image.Width];
        var stored = new byte[checked(Slices * mask.Length)];
        float[]? joined = null;
        int done = 0;
        foreach ((byte[] batch, int count) in CutBatches(canvases, neighbors, tiles, batchSize))
        {
            float[] logits = run(batch);
            int length = logits.Length / count;
            joined ??= new float[checked(length / (Input.Height * Input.Width) * Box.Content.Height * Box.Content.Width)];
            for (int at = 0; at < count; at++)
            {
                (int slice, int tile) = Math.DivRem(done++, tiles.Length);
                Join(logits.AsSpan(at * length, length), tiles[tile], joined);
                if (tile < tiles.Length - 1) continue;
                MaskResize.ToClasses(joined, Box.Content, mask, Box.Image);
                Order.WriteSlice(mask, slice, stored);
            }
        }

        return stored;
    }

    private Vector4 Transpose(Vector4 edges) => Order.Axes[0].Stored == 0 ? edges : new(edges.Y, edges.X, edges.W, edges.Z);

    private Vector4 Mirror(Vector4 edges)
    {
        if (Order.Axes[0].IsReversed) edges = edges with { X = 1 - edges.Z, Z = 1 - edges.X };
        return Order.Axes[1].IsReversed ? edges with { Y = 1 - edges.W, W = 1 - edges.Y } : edges;
    }

    // Tiles overlap by half or more, and a pixel takes its logits from the one whose middle is nearest.
    private static IEnumerable<Band> Divide(int content, int input, int padding)
    {
        if (content <= input) return [new(Start: 0, padding, padding + content)];
        int last = (int)Math.Ceiling(2.0 * (content - input) / input);
        return Enumerable.Range(0, last + 1)
            .Select(at => new Band(FindStart(at), at == 0 ? 0 : FindSeam(at), at == last ? content : FindSeam(at + 1)));

        int FindStart(int at) => (content - input) * at / last;

        int FindSeam(int at) => (FindStart(at - 1) + FindStart(at) + input) / 2;
    }

    private IEnumerable<(byte[] Batch, int Count)> CutBatches(byte[] canvases, int neighbors, Tile[] tiles, int batchSize)
    {
        int canvasLength = canvases.Length / Slices;
        var stack = new byte[checked(canvasLength * ((2 * neighbors) + 1))];
        int channels = stack.Length / CanvasArea;
        int rowLength = Input.Width * channels;
        foreach (int[] chunk in Enumerable.Range(0, Slices * tiles.Length).Chunk(batchSize))
        {
            var batch = new byte[chunk.Length * Input.Height * rowLength];
            for (int at = 0; at < chunk.Length; at++)
            {
                (int slice, int tile) = Math.DivRem(chunk[at], tiles.Length);
                if (tile == 0) SliceStack.Write(canvases, canvasLength, slice, neighbors, stack);
                for (int y = 0; y < Input.Height; y++)
                {
                    int first = ((tiles[tile].Rows.Start + y) * Box.Canvas.Width) + tiles[tile].Columns.Start;
                    Array.Copy(stack, first * channels, batch, ((at * Input.Height) + y) * rowLength, rowLength);
                }
            }

            yield return (batch, chunk.Length);
        }
    }

    private void Join(ReadOnlySpan<float> logits, Tile tile, Span<float> content)
    {
        (Band rows, Band columns) = tile;
        for (int label = 0; label < logits.Length / (Input.Height * Input.Width); label++)
        {
            for (int y = rows.From; y < rows.To; y++)
            {
                int source = (((label * Input.Height) + y - rows.Start) * Input.Width) + columns.From - columns.Start;
                int target = (((label * Box.Content.Height) + y - Box.Top) * Box.Content.Width) + columns.From - Box.Left;
                logits.Slice(source, columns.To - columns.From).CopyTo(content[target..]);
            }
        }
    }

    /// <summary>Where a tile starts on one axis of the canvas, and the range whose logits it gives.</summary>
    private readonly record struct Band(int Start, int From, int To);

    private readonly record struct Tile(Band Rows, Band Columns);
}
