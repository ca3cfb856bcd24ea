namespace Skein.Data.Detection;

/// <summary>Turns a detector's candidates into boxes. An exported file does the same with ONNX operators, and breaks ties alike.</summary>
internal static class BoxSelection
{
    /// <summary>The score above which average precision counts a box, as in torchvision; also for a model without its own.</summary>
    public const float Threshold = 0.05f;

    /// <summary>Of two boxes of one class whose intersection over union exceeds this, the weaker one is suppressed.</summary>
    public const float MaxOverlap = 0.5f;

    public const int MaxBoxes = 300;

    /// <summary>The number of a candidate's values that precede its logits: the left, top, right and bottom edge.</summary>
    public const int Edges = 4;

    /// <summary>Returns the logit that a candidate must exceed. Logits are compared, since scores near 1 would tie.</summary>
    /// <exception cref="ArgumentException">The threshold is not a probability.</exception>
    public static float LogitOf(float? threshold) => (threshold ?? Threshold) is > 0 and < 1 and var score
        ? MathF.Log(score / (1 - score))
        : throw new ArgumentException($"--threshold is {threshold}: it must be greater than 0 and below 1");

    /// <summary>Returns the most boxes to keep in an image.</summary>
    /// <exception cref="ArgumentException">The requested number is below 1.</exception>
    public static int LimitOf(int? requested) =>
        requested < 1 ? throw new ArgumentException($"--max-boxes is {requested}: it must be at least 1") : requested ?? MaxBoxes;

    /// <summary>Returns a limit that leaves room for all objects of the densest image, and for as many false boxes.</summary>
    public static int ChooseLimit(IEnumerable<AnnotatedImage> images) =>
        images.Select(static image => 2 * image.Boxes.Length).Append(MaxBoxes).Max();

    public static string DescribeLimit(long capped, long images, int max) =>
        $"{capped:N0} of {Plural.Count(images, "image")} reached the limit of {max} boxes, and may have more: "
        + "raise --max-boxes or --threshold";

    /// <summary>Returns each image's boxes, best first.</summary>
    /// <param name="candidates">[images, cells, <see cref="Edges"/> + classes].</param>
    /// <param name="images">The number of images.</param>
    /// <param name="labels">The classes.</param>
    /// <param name="threshold">Null for the default.</param>
    /// <param name="maxBoxes">Null for the default.</param>
    public static Box[][] Select(float[] candidates, int images, IReadOnlyList<string> labels, float? threshold, int? maxBoxes = null)
    {
        int max = LimitOf(maxBoxes);
        (int length, int width, float min) = (candidates.Length / images, Edges + labels.Count, LogitOf(threshold));
        return
        [
            .. Enumerable.Range(0, images).Select(image => labels.SelectMany((_, label) => Suppress(Read(image, label), max))
                .OrderByDescending(static box => box.Score).Take(max)
                .Select(static box => box with { Score = 1 / (1 + MathF.Exp(-box.Score)) }).ToArray()),
        ];

        IEnumerable<Box> Read(int image, int label)
        {
            for (int at = image * length; at < (image + 1) * length; at += width)
            {
                float logit = candidates[at + Edges + label];
                if (logit <= min) continue;
                var box = new Box(labels[label], candidates[at], candidates[at + 1], candidates[at + 2], candidates[at + 3], logit);
                yield return box.Clip();
            }
        }
    }

    /// <summary>Applies non-maximum suppression to boxes of one class, and returns the best that remain.</summary>
    public static List<Box> Suppress(IEnumerable<Box> boxes, int max)
    {
        List<Box> kept = [];
        foreach (Box box in boxes.OrderByDescending(static box => box.Score).TakeWhile(_ => kept.Count < max))
        {
            int better = 0;
            while (better < kept.Count && kept[better].IntersectionOverUnion(box) <= MaxOverlap) better++;
            if (better == kept.Count) kept.Add(box);
        }

        return kept;
    }
}
