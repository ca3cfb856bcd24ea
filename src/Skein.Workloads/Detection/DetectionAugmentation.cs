using Skein.Core.Numerics;
using Skein.Data.Detection;
using Skein.Preprocessing.Images;
using Skein.Training.LibTorch;

namespace Skein.Workloads.Detection;

/// <summary>Draws random changes of images, and applies them to pixels and boxes.</summary>
/// <remarks>
/// Datasets differ in whether they annotate an object that the border cuts. An object that augmentation cuts is therefore neither right nor
/// wrong, and some images keep their own border.
/// </remarks>
internal static class DetectionAugmentation
{
    // The largest changes: shifts are shares of the side, zoom, stretch and contrast are logarithms of factors, and brightness and tint
    // are in standard deviations.
    private const float MaxShift = 0.125f, MaxStillShift = 0.015f, MaxZoom = 0.3f, MaxStretch = 0.05f, MaxLight = 0.3f, MaxTint = 0.1f;

    // A square frame shrinks to fit a landscape input. Where the zoom does not reach that scale, this share of the images gets it.
    private const double ShrunkShare = 0.2;
    private const float MinScale = 0.5f;

    // The share of the images that are not zoomed, and hardly shifted.
    private const double StillShare = 0.3;

    // An object of which less remains in view is not learned.
    private const float MinVisible = 0.75f;

    /// <summary>Applies one change to each of the standardized images [n, 3, height, width].</summary>
    public static Tensor Apply(Change[] changes, Tensor features)
    {
        // The grid maps each output position, from -1 to 1, back to the original.
        Tensor inverse = PerImage(static c => [1 / c.ScaleX, 0, -2 * c.ShiftX / c.ScaleX, 0, 1 / c.ScaleY, -2 * c.ShiftY / c.ScaleY]);
        Tensor grid = nn.functional.affine_grid(inverse.reshape(-1, 2, 3), features.shape, align_corners: false);
        Tensor moved = nn.functional.grid_sample(features, grid, align_corners: false);
        moved.mul_(PerImage(static c => [c.Contrast]).reshape(-1, 1, 1, 1));
        moved.add_(PerImage(static c => c.Offsets).reshape(-1, 3, 1, 1));
        // Convolutions on a CPU are faster with the channels last.
        return moved.permute(0, 2, 3, 1).contiguous().permute(0, 3, 1, 2);

        Tensor PerImage(Func<Change, float[]> valuesOf) =>
            PinnedMemory.Upload(tensor(changes.SelectMany(valuesOf).ToArray()), features.device);
    }

    /// <summary>Returns the boxes of a changed image, in which an ignored object is a crowd.</summary>
    public static IReadOnlyList<Box> Apply(Change change, Box[] boxes)
    {
        List<Box> kept = [];
        foreach (Box moved in boxes.Select(change.Move))
        {
            Box visible = moved.Clip();
            if (visible.Area >= MinVisible * moved.Area) kept.Add(visible);
            else if (visible.Area > 0) kept.Add(visible with { IsCrowd = true });
        }

        return kept;
    }

    // Stored runs depend on the order of the draws.
    public static Change Draw(SplitMix64 random, bool mayMirror, InputCanvas canvas)
    {
        float zoom = Within(MaxZoom), stretch = Within(MaxStretch);
        int mirror = mayMirror && random.Next(2) == 1 ? -1 : 1;
        float shiftX = Within(MaxShift), shiftY = Within(MaxShift);
        float contrast = MathF.Exp(Within(MaxLight)), brightness = Within(MaxLight);
        float[] offsets = [brightness + Within(MaxTint), brightness + Within(MaxTint), brightness + Within(MaxTint)];
        double kind = random.NextDouble();
        if (kind < StillShare) return new(mirror, 1, Within(MaxStillShift), Within(MaxStillShift), contrast, offsets);
        float squareZoom = ComputeSquareZoom(canvas);
        if (squareZoom < -MaxZoom && kind < StillShare + ShrunkShare) zoom = squareZoom + (zoom / 2);
        return new(mirror * MathF.Exp(zoom + stretch), MathF.Exp(zoom - stretch), shiftX, shiftY, contrast, offsets);

        float Within(float limit) => limit * (float)((2 * random.NextDouble()) - 1);
    }

    private static float ComputeSquareZoom(InputCanvas canvas)
    {
        float scale = (float)Math.Min(canvas.Height, canvas.Width) / Math.Max(canvas.Height, canvas.Width);
        return canvas.KeepsProportions ? MathF.Log(Math.Max(MinScale, scale)) : 0;
    }

    /// <summary>Scales an image about its center, where a negative scale mirrors it; shifts it; and changes each channel's light.</summary>
    internal readonly record struct Change(float ScaleX, float ScaleY, float ShiftX, float ShiftY, float Contrast, float[] Offsets)
    {
        public Box Move(Box box) => box.Between(X(box.Left), Y(box.Top), X(box.Right), Y(box.Bottom));

        private float X(float x) => ((x - 0.5f) * ScaleX) + 0.5f + ShiftX;

        private float Y(float y) => ((y - 0.5f) * ScaleY) + 0.5f + ShiftY;
    }
}
