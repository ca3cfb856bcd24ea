namespace Skein.Preprocessing.Images;

/// <summary>Turns a segmenter's output into a mask of the image's own size.</summary>
internal static class MaskResize
{
    /// <summary>Interpolates logits bilinearly, as PyTorch does without <c>align_corners</c>, and takes each pixel's best class.</summary>
    /// <param name="logits">[classes, height, width], with at most 256 classes.</param>
    /// <param name="from">Their size.</param>
    /// <param name="classes">Receives the index of each pixel's class.</param>
    /// <param name="to">The mask's size.</param>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void ToClasses(ReadOnlySpan<float> logits, (int Height, int Width) from, Span<byte> classes, (int Height, int Width) to)
    {
        int area = from.Height * from.Width;
        var columns = new LinearTap[to.Width];
        for (int x = 0; x < to.Width; x++) columns[x] = new((x + 0.5f) * from.Width / to.Width, from.Width);
        var best = new float[to.Width];
        var blended = new float[from.Width];
        for (int y = 0; y < to.Height; y++)
        {
            var row = new LinearTap((y + 0.5f) * from.Height / to.Height, from.Height);
            Span<byte> chosen = classes.Slice(y * to.Width, to.Width);
            for (int label = 0; label < logits.Length / area; label++)
            {
                ReadOnlySpan<float> upper = logits.Slice((label * area) + (row.Before * from.Width), from.Width);
                ReadOnlySpan<float> lower = logits.Slice((label * area) + (row.After * from.Width), from.Width);
                for (int x = 0; x < blended.Length; x++) blended[x] = row.Blend(upper[x], lower[x]);
                for (int x = 0; x < chosen.Length; x++)
                {
                    float logit = columns[x].Blend(blended[columns[x].Before], blended[columns[x].After]);
                    bool isBest = label == 0 || logit > best[x];
                    if (!isBest) continue;
                    best[x] = logit;
                    chosen[x] = (byte)label;
                }
            }
        }
    }
}

/// <summary>The two pixels around a position on an axis. Beyond its ends, the outermost pixel repeats.</summary>
internal readonly struct LinearTap
{
    private readonly float weight;

    /// <param name="position">In pixels; the middle of the first one is at 0.5.</param>
    /// <param name="length">The number of pixels.</param>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public LinearTap(float position, int length)
    {
        float index = Math.Clamp(position - 0.5f, 0, length - 1);
        Before = (int)index;
        After = Math.Min(Before + 1, length - 1);
        weight = index - Before;
    }

    public int Before { get; }

    public int After { get; }

    public float Blend(float before, float after) => before + (weight * (after - before));
}
