using System.Runtime.CompilerServices;
using Skein.Data.Images;
using Skein.Training;

namespace Skein.Workloads.Segmentation;

/// <summary>Gives a patch a random contrast, brightness and noise, and smooth shading like a shadow or the bias field of MRI.</summary>
internal static class Lighting
{
    // The largest changes: the logarithm of a factor, and standard deviations.
    private const float MostContrast = 0.2f, MostBrightness = 0.3f, MostShading = 0.25f, MostNoise = 0.25f;
    private const int GridSide = 4;

    /// <summary>Returns a uniform number between the negative and the positive limit.</summary>
    public static float Draw(this ref SplitMix64 random, float limit) => limit * (float)((2 * random.NextDouble()) - 1);

    /// <summary>Changes standardized values [height, width, channels] in place.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void Change(Span<float> values, ImageShape shape, ref SplitMix64 random)
    {
        float contrast = MathF.Exp(random.Draw(MostContrast));
        float brightness = random.Draw(MostBrightness);
        float noise = random.Draw(MostNoise);
        Span<float> grid = stackalloc float[GridSide * GridSide];
        foreach (ref float offset in grid) offset = brightness + random.Draw(MostShading);

        Span<float> ofRow = stackalloc float[GridSide];
        for (int y = 0; y < shape.Height; y++)
        {
            var row = new LinearTap((y + 0.5f) * GridSide / shape.Height, GridSide);
            for (int i = 0; i < GridSide; i++) ofRow[i] = row.Blend(grid[(i * GridSide) + row.Before], grid[(i * GridSide) + row.After]);
            for (int x = 0; x < shape.Width; x++)
            {
                var column = new LinearTap((x + 0.5f) * GridSide / shape.Width, GridSide);
                float offset = column.Blend(ofRow[column.Before], ofRow[column.After]);
                Span<float> pixel = values.Slice(((y * shape.Width) + x) * shape.Channels, shape.Channels);
                foreach (ref float value in pixel) value = (contrast * value) + offset + random.Draw(noise);
            }
        }
    }
}
