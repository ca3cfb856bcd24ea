using Skein.Data.Images.Volumes;

namespace Skein.Workloads.Benchmark;

/// <summary>Writes square images of a bright disk on dark tiles. The disk's color is the image's class, and its area the mask.</summary>
/// <param name="side">The width and height.</param>
/// <param name="hasMasks">Whether to write a mask for each image, instead of a folder for each class.</param>
internal sealed class GeneratedImages(int side, bool hasMasks)
{
    private const int ValidationImages = 12, TilesAcross = 8, DarkBits = 0x7F7F7F;
    private static readonly int[] ClassColors = [0x800000, 0x008000, 0x000080, 0x808000, 0x800080, 0x008080];

    /// <summary>Writes so many images into the subfolder <c>train</c>, and a few into <c>val</c>.</summary>
    public void Write(string folder, int count, CancellationToken cancellationToken)
    {
        try
        {
            Parallel.For(
                0, count + ValidationImages, new ParallelOptions { CancellationToken = cancellationToken },
                number => WriteImage(Path.Combine(folder, number < count ? "train" : "val"), number));
        }
        catch (AggregateException error) when (error.InnerException is IOException first)
        {
            throw new IOException(first.Message, error);
        }
    }

    private void WriteImage(string split, int number)
    {
        var random = new Random(number);
        int label = number % ClassColors.Length;
        int[] tiles = [.. Enumerable.Range(0, TilesAcross * TilesAcross).Select(_ => random.Next() & DarkBits)];
        // A segmenter would learn a smaller object from patches, instead of from whole images.
        int radius = random.Next(side / 4, side / 3);
        int centerX = random.Next(radius, side - radius);
        int centerY = random.Next(radius, side - radius);
        int[] colors = new int[side * side];
        int[] mask = new int[side * side];
        for (int pixel = 0; pixel < colors.Length; pixel++)
        {
            (int y, int x) = Math.DivRem(pixel, side);
            bool isInside = ((x - centerX) * (x - centerX)) + ((y - centerY) * (y - centerY)) < radius * radius;
            int tile = tiles[(y * TilesAcross / side * TilesAcross) + (x * TilesAcross / side)];
            colors[pixel] = isInside ? tile | ClassColors[label] : tile;
            mask[pixel] = isInside ? 1 : 0;
        }

        WritePng(Path.Combine(split, hasMasks ? "images" : $"class-{label}"), number, colors);
        if (hasMasks) WritePng(Path.Combine(split, "masks"), number, mask);
    }

    private void WritePng(string folder, int number, int[] pixels)
    {
        Directory.CreateDirectory(folder);
        File.WriteAllBytes(Path.Combine(folder, $"{number}.png"), MaskLabels.EncodePng(pixels, side, side));
    }
}
