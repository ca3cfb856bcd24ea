using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using System.Runtime.Intrinsics;
using Skein.Data.Images;
using Skein.Training;

namespace Skein.Workloads.Segmentation;

/// <summary>A patch of a slice, possibly turned and zoomed. Beyond the slice, its outermost pixels repeat.</summary>
/// <param name="Slice">The shape of the slice.</param>
/// <param name="Patch">The shape of the patch.</param>
/// <param name="ToSlice">Maps a position in the patch to one in the slice, in pixels.</param>
internal readonly record struct SliceView(ImageShape Slice, ImageShape Patch, Matrix3x2 ToSlice)
{
    /// <summary>The number of channels that are interpolated together.</summary>
    public const int Lanes = 4;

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
    /// <remarks>The slice's pixels must be followed by <see cref="Lanes"/> spare bytes.</remarks>
    public void WritePixels(ReadOnlySpan<byte> pixels, ImagePreprocessing input, Span<float> patch)
    {
        for (int first = 0; first < Slice.Channels; first += Lanes)
        {
            int count = Math.Min(Lanes, Slice.Channels - first);
            Vector4 means = default;
            Vector4 scales = default;
            for (int lane = 0; lane < count; lane++)
            {
                int color = (first + lane) % input.Mean.Count;
                means[lane] = (float)(byte.MaxValue * input.Mean[color]);
                scales[lane] = (float)(1 / (byte.MaxValue * input.Deviation[color]));
            }

            WriteChannels(pixels[first..], count, means, scales, patch[first..]);
        }
    }

    /// <summary>Writes the patch's classes [height, width], from the nearest pixels of a mask of any resolution.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WriteClasses(ReadOnlySpan<byte> mask, ImageShape shape, Span<byte> patch)
    {
        Vector2 scale = SizeOf(shape) / SizeOf(Slice);
        Vector2 last = SizeOf(shape) - Vector2.One;
        Matrix3x2 toSlice = ToSlice;
        for (int y = 0; y < Patch.Height; y++)
        {
            Span<byte> row = patch.Slice(y * Patch.Width, Patch.Width);
            for (int x = 0; x < row.Length; x++)
            {
                Vector128<int> nearest = Truncate(Vector2.ClampNative(Locate(x, y, toSlice) * scale, Vector2.Zero, last));
                row[x] = mask[(nearest[1] * shape.Width) + nearest[0]];
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void WriteChannels(ReadOnlySpan<byte> pixels, int count, Vector4 means, Vector4 scales, Span<float> patch)
    {
        int channels = Slice.Channels;
        int rowLength = Slice.Width * channels;
        Vector2 last = SizeOf(Slice) - Vector2.One;
        Matrix3x2 toSlice = ToSlice;
        for (int y = 0; y < Patch.Height; y++)
        {
            for (int x = 0; x < Patch.Width; x++)
            {
                Vector2 index = Vector2.ClampNative(Locate(x, y, toSlice) - new Vector2(0.5f), Vector2.Zero, last);
                Vector2 weights = index - Vector2.Truncate(index);
                Vector128<int> before = Truncate(index);
                int at = (before[1] * rowLength) + (before[0] * channels);
                int right = index.X < last.X ? channels : 0;
                int below = index.Y < last.Y ? rowLength : 0;
                Vector4 upper = Blend(Read(pixels, at), Read(pixels, at + right), weights.X);
                Vector4 lower = Blend(Read(pixels, at + below), Read(pixels, at + below + right), weights.X);
                Vector4 values = (Blend(upper, lower, weights.Y) - means) * scales;
                Span<float> pixel = patch.Slice(((y * Patch.Width) + x) * channels, count);
                for (int lane = 0; lane < pixel.Length; lane++) pixel[lane] = values[lane];
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector2 Locate(int x, int y, in Matrix3x2 toSlice) => Vector2.Transform(new(x + 0.5f, y + 0.5f), toSlice);

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector128<int> Truncate(Vector2 position) => Vector128.ConvertToInt32Native(position.AsVector128Unsafe());

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector4 Read(ReadOnlySpan<byte> pixels, int at)
    {
        Vector128<byte> bytes = Vector128.CreateScalar(MemoryMarshal.Read<uint>(pixels.Slice(at, Lanes))).AsByte();
        return Vector128.ConvertToSingle(Vector128.WidenLower(Vector128.WidenLower(bytes)).AsInt32()).AsVector4();
    }

    // Vector4.Lerp rounds differently, which would change stored runs.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector4 Blend(Vector4 before, Vector4 after, float weight) => before + (weight * (after - before));
}
