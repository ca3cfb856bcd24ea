using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Data.Images;
using Skein.Data.Segmentation;
using Skein.Preprocessing.Images;

namespace Skein.Workloads.Segmentation;

/// <summary>
/// Cuts a side off some patches, and centers and pads the rest as prediction does with a cropped scan. The scans of one protocol are
/// framed alike, so a network would otherwise know a structure by its distance from the border.
/// </summary>
internal static class RandomCrop
{
    // For each axis: the probability of a cut, and the largest share that it removes. Twice the probability gains nothing.
    private const double CutShare = 0.3, MaxCut = 0.5;

    /// <summary>Changes a patch's values [height, width, channels] and classes [height, width] in place.</summary>
    public static void Apply(Span<float> values, Span<byte> classes, ImageShape patch, ref SplitMix64 random)
    {
        (int top, int height) = DrawRange(patch.Height, ref random);
        (int left, int width) = DrawRange(patch.Width, ref random);
        var box = new Letterbox((height, width), (height, width), (patch.Height, patch.Width));
        if (box.Content == box.Canvas) return;
        int corner = (top * patch.Width) + left;
        Center(MemoryMarshal.AsBytes(values), corner, box, fill: null);
        Center(classes, corner, box, MaskClasses.Ignored);
    }

    private static (int Start, int Length) DrawRange(int side, ref SplitMix64 random)
    {
        if (random.NextDouble() >= CutShare) return (0, side);
        int cut = (int)(side * MaxCut * random.NextDouble());
        return (random.Next(2) == 0 ? 0 : cut, side - cut);
    }

    private static void Center(Span<byte> patch, int corner, Letterbox box, byte? fill)
    {
        int pixelBytes = patch.Length / (box.Canvas.Height * box.Canvas.Width);
        int rowBytes = box.Content.Width * pixelBytes;
        for (int y = 0; y < box.Content.Height; y++)
        {
            int start = (corner + (y * box.Canvas.Width)) * pixelBytes;
            patch.Slice(start, rowBytes).CopyTo(patch[(y * rowBytes)..]);
        }

        box.Pad(patch, fill);
    }
}
