namespace Skein.Data.Detection;

/// <summary>Chooses the score that a detector's boxes must exceed by default: that with the best F1, averaged over the classes.</summary>
internal static class BoxThreshold
{
    private const int Steps = 100;

    // The curve is flat around its peak, and the middle of that range is the farthest from both kinds of error.
    private const double NearlyBest = 0.98;

    /// <summary>Chooses on held-out images. Every box in an image without objects is a false one.</summary>
    public static float Choose(AnnotatedImage[] images, Box[][] found)
    {
        var matches = new AveragePrecision(int.MaxValue);
        foreach ((AnnotatedImage image, Box[] boxes) in images.Zip(found)) matches.Add(image.Boxes, boxes);
        return Choose(matches.ByClass.Select(one => new ClassCounts(one.Objects, [.. Count(one.Label)])));

        IEnumerable<(float, long, long)> Count(string label) =>
            matches.ListBoxes(label, overlap: 0).Select(static box => box.IsHit ? (box.Score, 1L, 0L) : (box.Score, 0L, 1L));
    }

    /// <summary>Returns a multiple of 0.01; <see cref="BoxSelection.Threshold"/> if no object was found.</summary>
    public static float Choose(IEnumerable<ClassCounts> classes)
    {
        ClassCounts[] present = [.. classes.Where(static one => one.Objects > 0)];
        float[] thresholds =
            [.. Enumerable.Range(0, Steps).Select(static step => (float)step / Steps).Where(static one => one >= BoxSelection.Threshold)];
        double[] sums = Array.ConvertAll(thresholds, threshold => present.Sum(one => one.MeasureF1(threshold)));
        double best = sums.Max();
        if (best == 0) return BoxSelection.Threshold;
        float[] good = [.. thresholds.Where((_, at) => sums[at] >= NearlyBest * best)];
        return good[good.Length / 2];
    }

    /// <summary>The number of a class's objects, and of its right and false boxes at each score, in any order.</summary>
    internal sealed record ClassCounts(long Objects, (float Score, long Hits, long FalseBoxes)[] Boxes)
    {
        public double MeasureF1(float threshold)
        {
            long found = 0, reported = 0;
            foreach ((float score, long hits, long falseBoxes) in Boxes)
            {
                if (score <= threshold) continue;
                found += hits;
                reported += hits + falseBoxes;
            }

            return 2.0 * found / (reported + Objects);
        }
    }
}
