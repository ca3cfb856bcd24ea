using System.Numerics;
using System.Runtime.CompilerServices;
using Skein.Data.Images;
using Skein.Training;

namespace Skein.Workloads.Segmentation;

/// <summary>A patch of a slice, possibly turned and zoomed. Beyond the slice, its outermost pixels repeat.</summary>
/// <param name="Slice">The shape of the slice.</param>
/// <param name="Patch">The shape of the patch.</param>
/// <param name="ToSlice">Maps a position in the patch to one in the slice, in pixels.</param>
internal readonly record struct SliceView(ImageShape Slice, ImageShape Patch, Matrix3x2 ToSlice)
{
    // The largest changes: a share of the patch's side, radians, and logarithms of factors.
    private const float MostShift = 0.06f, MostTurn = 0.2f, MostZoom = 0.12f, MostStretch = 0.06f;

    /// <summary>Returns the unchanged patch whose middle is nearest to a position in the slice.</summary>
    public static SliceView Around(Vector2 position, ImageShape slice, ImageShape patch)
    {
        Vector2 corner = Vector2.Clamp(position - (SizeOf(patch) / 2), Vector2.Zero, SizeOf(slice) - SizeOf(patch));
        return new(slice, patch, Matrix3x2.CreateTranslation(Vector2.Round(corner)));
    }

    public static Vector2 SizeOf(ImageShape shape) => new(shape.Width, shape.Height);

    /// <summary>Returns this view with random changes.</summary>
    public SliceView Distort(bool mayMirror, ref SplitMix64 random)
    {
        float zoom = random.Draw(MostZoom);
        int mirror = mayMirror && random.Next(2) == 1 ? -1 : 1;
        var scale = new Vector2(mirror * MathF.Exp(zoom + random.Draw(MostStretch)), MathF.Exp(zoom + random.Draw(MostStretch)));
        Vector2 middle = SizeOf(Patch) / 2;
        Matrix3x2 change = Matrix3x2.CreateRotation(random.Draw(MostTurn), middle) * Matrix3x2.CreateScale(scale, middle);
        change.Translation += SizeOf(Patch) * new Vector2(random.Draw(MostShift), random.Draw(MostShift));
        return this with { ToSlice = change * ToSlice };
    }

    /// <summary>Writes the patch's standardized values [height, width, channels], by bilinear interpolation.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WritePixels(ReadOnlySpan<byte> pixels, ImagePreprocessing input, Span<float> patch)
    {
        int channels = Slice.Channels;
        Span<float> means = stackalloc float[channels];
        Span<float> scales = stackalloc float[channels];
        for (int channel = 0; channel < channels; channel++)
        {
            means[channel] = (float)(byte.MaxValue * input.Mean[channel % input.Mean.Count]);
            scales[channel] = (float)(1 / (byte.MaxValue * input.Deviation[channel % input.Mean.Count]));
        }

        for (int at = 0; at < Patch.Height * Patch.Width; at++)
        {
            Vector2 position = Locate(at);
            var row = new LinearTap(position.Y, Slice.Height);
            var column = new LinearTap(position.X, Slice.Width);
            ReadOnlySpan<byte> upper = pixels[(row.Before * Slice.Width * channels)..];
            ReadOnlySpan<byte> lower = pixels[(row.After * Slice.Width * channels)..];
            for (int channel = 0; channel < channels; channel++)
            {
                int left = (column.Before * channels) + channel;
                int right = (column.After * channels) + channel;
                float value = row.Blend(column.Blend(upper[left], upper[right]), column.Blend(lower[left], lower[right]));
                patch[(at * channels) + channel] = (value - means[channel]) * scales[channel];
            }
        }
    }

    /// <summary>Writes the patch's classes [height, width], from the nearest pixels of a mask of any resolution.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WriteClasses(ReadOnlySpan<byte> mask, ImageShape shape, Span<byte> patch)
    {
        Vector2 scale = SizeOf(shape) / SizeOf(Slice);
        for (int at = 0; at < Patch.Height * Patch.Width; at++)
        {
            Vector2 position = Locate(at) * scale;
            int row = Math.Clamp((int)position.Y, 0, shape.Height - 1);
            patch[at] = mask[(row * shape.Width) + Math.Clamp((int)position.X, 0, shape.Width - 1)];
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private Vector2 Locate(int pixel)
    {
        (int y, int x) = Math.DivRem(pixel, Patch.Width);
        return Vector2.Transform(new(x + 0.5f, y + 0.5f), ToSlice);
    }
}
