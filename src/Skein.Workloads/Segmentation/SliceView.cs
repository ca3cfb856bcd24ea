using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.Intrinsics;
using System.Runtime.Intrinsics.X86;
using Skein.Core.Numerics;
using Skein.Data.Images;

namespace Skein.Workloads.Segmentation;

/// <summary>A patch of a slice, possibly turned and zoomed. Beyond the slice, its outermost pixels repeat.</summary>
/// <param name="Slice">The shape of the slice.</param>
/// <param name="Patch">The shape of the patch.</param>
/// <param name="ToSlice">Maps a position in the patch to one in the slice, in pixels.</param>
internal readonly unsafe record struct SliceView(ImageShape Slice, ImageShape Patch, Matrix3x2 ToSlice)
{
    // The number of channels that are interpolated together.
    private const int Lanes = 4;

    // The largest changes: a share of the patch's side, radians, and logarithms of factors.
    private const float MaxShift = 0.06f, MaxTurn = 0.2f, MaxZoom = 0.12f, MaxStretch = 0.06f;

    /// <summary>Returns the unchanged patch whose middle is nearest to a position in the slice.</summary>
    public static SliceView Around(Vector2 position, ImageShape slice, ImageShape patch)
    {
        Vector2 corner = Vector2.Clamp(position - (SizeOf(patch) / 2), Vector2.Zero, SizeOf(slice) - SizeOf(patch));
        return new(slice, patch, Matrix3x2.CreateTranslation(Vector2.Round(corner)));
    }

    public static Vector2 SizeOf(ImageShape shape) => new(shape.Width, shape.Height);

    /// <summary>Returns the bytes of a slice and of the neighbors of its last pixels, which are read with a weight of 0.</summary>
    public static int MeasureBuffer(ImageShape slice) => slice.Length + ((slice.Width + 1) * slice.Channels) + Lanes;

    /// <summary>Returns this view with random changes.</summary>
    public SliceView Distort(bool mayMirror, bool mayZoom, ref SplitMix64 random)
    {
        float zoom = random.Draw(mayZoom ? MaxZoom : 0);
        int mirror = mayMirror && random.Next(2) == 1 ? -1 : 1;
        var scale = new Vector2(mirror * MathF.Exp(zoom + random.Draw(MaxStretch)), MathF.Exp(zoom + random.Draw(MaxStretch)));
        Vector2 middle = SizeOf(Patch) / 2;
        Matrix3x2 change = Matrix3x2.CreateRotation(random.Draw(MaxTurn), middle) * Matrix3x2.CreateScale(scale, middle);
        change.Translation += SizeOf(Patch) * new Vector2(random.Draw(MaxShift), random.Draw(MaxShift));
        return this with { ToSlice = change * ToSlice };
    }

    /// <summary>Writes the patch's standardized values [height, width, channels], by bilinear interpolation.</summary>
    /// <remarks>The slice's pixels must start a buffer of <see cref="MeasureBuffer"/> bytes.</remarks>
    public void WritePixels(ReadOnlySpan<byte> pixels, ImagePreprocessing input, Span<float> patch)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(pixels.Length, MeasureBuffer(Slice));
        // The last group's unused lanes spill into the next pixel, so the groups that overwrite them come later.
        for (int first = (Slice.Channels - 1) / Lanes * Lanes; first >= 0; first -= Lanes)
        {
            Vector4 means = default;
            Vector4 scales = default;
            for (int lane = 0; lane < Lanes; lane++)
            {
                int color = (first + lane) % input.Mean.Count;
                means[lane] = (float)(byte.MaxValue * input.Mean[color]);
                scales[lane] = (float)(1 / (byte.MaxValue * input.Deviation[color]));
            }

            WriteChannels(pixels[first..], means, scales, patch[first..Patch.Length]);
        }
    }

    /// <summary>Writes the patch's classes [height, width], from the nearest pixels of a mask of any resolution.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WriteClasses(ReadOnlySpan<byte> mask, ImageShape shape, Span<byte> patch)
    {
        Vector2 scale = SizeOf(shape) / SizeOf(Slice);
        Span<int> nearest = stackalloc int[Patch.Width + Vector<int>.Count];
        for (int y = 0; y < Patch.Height; y++)
        {
            Span<byte> row = patch.Slice(y * Patch.Width, Patch.Width);
            for (int x = 0; x < row.Length; x += Vector<int>.Count)
            {
                (Vector<float> across, Vector<float> down) = Locate(x, y);
                Vector<int> columns = Vector.ConvertToInt32Native(Clamp(across * scale.X, shape.Width));
                Vector<int> rows = Vector.ConvertToInt32Native(Clamp(down * scale.Y, shape.Height));
                ((rows * shape.Width) + columns).CopyTo(nearest[x..]);
            }

            for (int x = 0; x < row.Length; x++) row[x] = mask[nearest[x]];
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void WriteChannels(ReadOnlySpan<byte> pixels, Vector4 means, Vector4 scales, Span<float> patch)
    {
        int padded = Patch.Width + Vector<int>.Count;
        int* offsets = stackalloc int[padded];
        float* across = stackalloc float[padded];
        float* down = stackalloc float[padded];
        var taps = new Taps(offsets, across, down);
        fixed (byte* source = pixels)
        fixed (float* target = patch)
        {
            for (int y = 0; y < Patch.Height; y++)
            {
                FindTaps(y, taps);
                WriteRow(source, taps, means, scales, target + (y * Patch.Width * Patch.Channels), target + patch.Length);
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void FindTaps(int y, Taps taps)
    {
        SliceView view = this;   // The stores cannot change a copy, so its fields stay in registers.
        for (int x = 0; x < view.Patch.Width; x += Vector<int>.Count)
        {
            (Vector<float> across, Vector<float> down) = view.Locate(x, y);
            across = Clamp(across - new Vector<float>(0.5f), view.Slice.Width);
            down = Clamp(down - new Vector<float>(0.5f), view.Slice.Height);
            Vector<int> columns = Vector.ConvertToInt32Native(across);
            Vector<int> rows = Vector.ConvertToInt32Native(down);
            (((rows * view.Slice.Width) + columns) * view.Slice.Channels).Store(taps.Offsets + x);
            (across - Vector.ConvertToSingle(columns)).Store(taps.Across + x);
            (down - Vector.ConvertToSingle(rows)).Store(taps.Down + x);
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void WriteRow(byte* source, Taps taps, Vector4 means, Vector4 scales, float* target, float* end)
    {
        nint right = Slice.Channels;
        nint below = Slice.Width * right;
        for (nint x = 0, width = Patch.Width; x < width; x++, target += right)
        {
            byte* pixel = source + taps.Offsets[x];
            Vector4 upper = Blend(Read(pixel), Read(pixel + right), taps.Across[x]);
            Vector4 lower = Blend(Read(pixel + below), Read(pixel + below + right), taps.Across[x]);
            Vector4 values = (Blend(upper, lower, taps.Down[x]) - means) * scales;
            if (target + Lanes <= end) values.Store(target);
            else for (int lane = 0; target + lane < end; lane++) target[lane] = values[lane];
        }
    }

    /// <summary>Maps consecutive pixels of a row to the slice. It rounds like <c>Vector2.Transform</c>, as stored runs did.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private (Vector<float> X, Vector<float> Y) Locate(int x, int y)
    {
        Vector<float> columns = Vector<float>.Indices + new Vector<float>(x + 0.5f);
        var row = new Vector<float>(y + 0.5f);
        Vector<float> across = Vector.MultiplyAddEstimate(new Vector<float>(ToSlice.M21), row, columns * ToSlice.M11);
        Vector<float> down = Vector.MultiplyAddEstimate(new Vector<float>(ToSlice.M22), row, columns * ToSlice.M12);
        return (across + new Vector<float>(ToSlice.M31), down + new Vector<float>(ToSlice.M32));
    }

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector<float> Clamp(Vector<float> indices, int length) => Vector.ClampNative(indices, default, new(length - 1));

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector4 Read(byte* pixel)
    {
        if (Sse41.IsSupported) return Vector128.ConvertToSingle(Sse41.ConvertToVector128Int32(pixel)).AsVector4();
        Vector128<byte> bytes = Vector128.CreateScalar(Unsafe.ReadUnaligned<uint>(pixel)).AsByte();
        return Vector128.ConvertToSingle(Vector128.WidenLower(Vector128.WidenLower(bytes)).AsInt32()).AsVector4();
    }

    // Vector4.Lerp rounds differently, which would change stored runs.
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static Vector4 Blend(Vector4 before, Vector4 after, float weight) => before + (weight * (after - before));

    /// <summary>For each position of a row: the offset of the pixel before it, and the weights of that pixel's neighbors.</summary>
    private readonly struct Taps(int* offsets, float* across, float* down)
    {
        public int* Offsets { get; } = offsets;

        public float* Across { get; } = across;

        public float* Down { get; } = down;
    }
}
