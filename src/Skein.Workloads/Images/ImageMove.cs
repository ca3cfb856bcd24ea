using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Images;

/// <summary>The augmentation of one image: a shift by up to a twelfth of each side, which repeats the border, and a mirroring.</summary>
internal readonly record struct ImageMove(ImageShape Shape, int Down, int Right, bool Flips)
{
    private const int SidePerShift = 12;

    public static ImageMove Draw(SplitMix64 random, ImageShape shape, bool mayFlip)
    {
        int down = DrawShift(ref random, shape.Height);
        int right = DrawShift(ref random, shape.Width);
        return new(shape, down, right, Flips: mayFlip && random.Next(2) == 1);
    }

    /// <summary>Moves each image of a batch [n, height, width, channels] on its device, with two operators.</summary>
    public static Tensor Apply(ImageMove[] moves, Tensor pixels)
    {
        using var scope = NewDisposeScope();
        (int height, int width, _) = moves[0].Shape;
        long[] rows = [.. moves.SelectMany(move => Enumerable.Range(0, height).Select(y => (long)move.FindRow(y)))];
        long[] columns = [.. moves.SelectMany(move => Enumerable.Range(0, width).Select(x => (long)move.FindColumn(x)))];
        Tensor fromRows = PinnedMemory.Upload(tensor(rows, [moves.Length, height, 1, 1]), pixels.device).expand(pixels.shape);
        Tensor fromColumns = PinnedMemory.Upload(tensor(columns, [moves.Length, 1, width, 1]), pixels.device).expand(pixels.shape);
        return pixels.gather(1, fromRows).gather(2, fromColumns).MoveToOuterDisposeScope();
    }

    /// <summary>Moves one image in host memory.</summary>
    public void Apply(ReadOnlySpan<byte> source, Span<byte> target)
    {
        (int height, int width, int channels) = Shape;
        // Every row takes the same bytes of its source row.
        var offsets = new int[width * channels];
        for (int x = 0, written = 0; x < width; x++)
        {
            int from = FindColumn(x) * channels;
            for (int channel = 0; channel < channels; channel++) offsets[written++] = from + channel;
        }

        for (int y = 0; y < height; y++)
        {
            ReadOnlySpan<byte> row = source.Slice(FindRow(y) * offsets.Length, offsets.Length);
            Span<byte> moved = target.Slice(y * offsets.Length, offsets.Length);
            for (int at = 0; at < offsets.Length; at++) moved[at] = row[offsets[at]];
        }
    }

    private static int DrawShift(ref SplitMix64 random, int side) => random.Next((2 * (side / SidePerShift)) + 1) - (side / SidePerShift);

    private int FindRow(int y) => Math.Clamp(y - Down, 0, Shape.Height - 1);

    private int FindColumn(int x) => Math.Clamp((Flips ? Shape.Width - 1 - x : x) - Right, 0, Shape.Width - 1);
}
