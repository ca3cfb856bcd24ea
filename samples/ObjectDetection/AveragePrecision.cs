namespace ObjectDetection;

/// <summary>Pascal VOC's average precision, over all points of the precision-recall curve, at an intersection over union of 0.5.</summary>
internal static class AveragePrecision
{
    public static double Of(string label, Box[][] found, Box[][] truth)
    {
        var matched = new HashSet<Box>(ReferenceEqualityComparer.Instance);
        var precisions = new List<double>();   // at each true positive
        int seen = 0;
        foreach ((Box box, int picture) in found.SelectMany((boxes, picture) => boxes.Select(box => (box, picture)))
            .Where(entry => entry.box.Label == label).OrderByDescending(entry => entry.box.Score))
        {
            seen++;
            Box? nearest = truth[picture].Where(other => other.Label == label).MaxBy(box.IntersectionOverUnion);
            if (nearest?.IntersectionOverUnion(box) >= 0.5 && matched.Add(nearest)) precisions.Add((double)matched.Count / seen);
        }

        for (int i = precisions.Count - 2; i >= 0; i--) precisions[i] = Math.Max(precisions[i], precisions[i + 1]);
        return precisions.Sum() / Math.Max(1, truth.Sum(boxes => boxes.Count(box => box.Label == label)));
    }
}
