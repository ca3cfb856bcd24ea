using System.Buffers;
using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Preprocessing.Images;

namespace Skein.Workloads.Segmentation;

/// <summary>Gives a patch a random contrast, brightness and noise, and smooth shading like a shadow or the bias field of MRI.</summary>
internal static class Lighting
{
    // The largest changes: the logarithm of a factor, and standard deviations.
    private const float MaxContrast = 0.2f, MaxBrightness = 0.3f, MaxShading = 0.25f, MaxNoise = 0.25f;
    private const int GridSide = 4;

    /// <summary>Returns a uniform number between the negative and the positive limit.</summary>
    public static float Draw(this ref SplitMix64 random, float limit) => limit * (float)((2 * random.NextDouble()) - 1);

    /// <summary>Changes standardized values [height, width, channels] in place.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void Change(Span<float> values, ImageShape shape, ref SplitMix64 random)
    {
        float contrast = MathF.Exp(random.Draw(MaxContrast));
        float brightness = random.Draw(MaxBrightness);
        float noise = random.Draw(MaxNoise);
        Span<float> grid = stackalloc float[GridSide * GridSide];
        foreach (ref float offset in grid) offset = brightness + random.Draw(MaxShading);

        int length = shape.Width * shape.Channels;
        float[] weights = ArrayPool<float>.Shared.Rent(length);
        Span<int> counts = stackalloc int[GridSide];
        WeighColumns(shape, weights, counts);
        Span<float> ofRow = stackalloc float[GridSide];
        for (int y = 0; y < shape.Height; y++)
        {
            var tap = new LinearTap((y + 0.5f) * GridSide / shape.Height, GridSide);
            for (int i = 0; i < GridSide; i++) ofRow[i] = tap.Blend(grid[(i * GridSide) + tap.Before], grid[(i * GridSide) + tap.After]);
            Span<float> row = values.Slice(y * length, length);
            for (int i = 0, start = 0; i < GridSide; start += counts[i++])
            {
                float rise = ofRow[Math.Min(i + 1, GridSide - 1)] - ofRow[i];
                Shade(row.Slice(start, counts[i]), weights.AsSpan(start), contrast, ofRow[i], rise);
            }

            AddNoise(row, noise, ref random);
        }

        ArrayPool<float>.Shared.Return(weights);
    }

    /// <summary>Counts the values of a row that follow each column of the grid, and writes their distances from it.</summary>
    private static void WeighColumns(ImageShape shape, Span<float> weights, Span<int> counts)
    {
        counts.Clear();
        for (int x = 0; x < shape.Width; x++)
        {
            var tap = new LinearTap((x + 0.5f) * GridSide / shape.Width, GridSide);
            weights.Slice(x * shape.Channels, shape.Channels).Fill(tap.Blend(0, 1));
            counts[tap.Before] += shape.Channels;
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Shade(Span<float> values, ReadOnlySpan<float> weights, float contrast, float offset, float rise)
    {
        Span<Vector<float>> vectors = MemoryMarshal.Cast<float, Vector<float>>(values);
        ReadOnlySpan<Vector<float>> shares = MemoryMarshal.Cast<float, Vector<float>>(weights)[..vectors.Length];
        Vector<float> contrasts = new(contrast), offsets = new(offset), rises = new(rise);
        for (int at = 0; at < vectors.Length; at++) vectors[at] = (contrasts * vectors[at]) + (offsets + (shares[at] * rises));
        for (int at = vectors.Length * Vector<float>.Count; at < values.Length; at++)
        {
            values[at] = (contrast * values[at]) + (offset + (weights[at] * rise));
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void AddNoise(Span<float> values, float limit, ref SplitMix64 random)
    {
        foreach (ref Vector<float> vector in MemoryMarshal.Cast<float, Vector<float>>(values))
        {
            Vector<double> first = (2 * random.NextDoubles()) - Vector<double>.One;
            Vector<double> second = (2 * random.NextDoubles()) - Vector<double>.One;
            vector += limit * Vector.Narrow(first, second);
        }

        foreach (ref float value in values[^(values.Length % Vector<float>.Count)..]) value += random.Draw(limit);
    }
}
