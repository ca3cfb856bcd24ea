namespace Skein.Data.Detection;

/// <summary>
/// Counts a detector's right and wrong boxes by class, overlap and score. The length depends only on the classes, so the histograms of
/// several sites add up. Boxes within one bin count as tied.
/// </summary>
/// <param name="labels">The detector's classes.</param>
/// <param name="overlaps">The number of overlaps, from 0.5 on. The metrics need all, and a threshold only the first.</param>
internal sealed class BoxHistogram(IReadOnlyList<string> labels, int overlaps = AveragePrecision.Overlaps)
{
    // Up to 250 classes, the counts take at most 4 MB.
    private const int FewestBins = 100, MaxBins = 1000, BinsOfAllClasses = 25_000;

    private readonly int bins = Math.Clamp(BinsOfAllClasses / labels.Count, FewestBins, MaxBins);

    /// <summary>The number of counts: each class's objects, and then [classes, overlaps, bins, right or wrong].</summary>
    public int Length => Locate(labels.Count, overlap: 0, bin: 0);

    public double[] Count(AveragePrecision matched)
    {
        var counts = new double[Length];
        var objects = matched.ByClass.ToDictionary(static one => one.Label, static one => one.Objects);
        foreach ((int label, string name) in labels.Index())
        {
            counts[label] = objects.GetValueOrDefault(name);
            for (int overlap = 0; overlap < overlaps; overlap++)
            {
                foreach ((float score, bool isHit) in matched.ListBoxes(name, overlap))
                {
                    int bin = Math.Clamp((int)(score * bins), 0, bins - 1);
                    counts[Locate(label, overlap, bin) + (isHit ? 0 : 1)]++;
                }
            }
        }

        return counts;
    }

    /// <summary>Returns the number of true boxes of each class.</summary>
    public IEnumerable<(string Label, long Objects)> ListObjects(double[] counts) =>
        labels.Select((name, label) => (name, (long)counts[label]));

    /// <inheritdoc cref="AveragePrecision.Metrics()"/>
    public IReadOnlyDictionary<string, double> ComputeMetrics(double[] counts) => AveragePrecision.Average(overlap =>
        labels.Select((_, label) => AveragePrecision.Integrate(ListBins(counts, label, overlap), (long)counts[label])));

    /// <summary>Returns the <see cref="BoxThreshold"/>, as if each box had the score in the middle of its bin.</summary>
    public float ChooseThreshold(double[] counts)
    {
        return BoxThreshold.Choose(labels.Select((_, label) => new BoxThreshold.ClassCounts((long)counts[label], [.. ListScores(label)])));

        IEnumerable<(float, long, long)> ListScores(int label) =>
            ListBins(counts, label, overlap: 0).Select((bin, fromBest) => (1 - ((fromBest + 0.5f) / bins), bin.Hits, bin.FalseBoxes));
    }

    private IEnumerable<(long Hits, long FalseBoxes)> ListBins(double[] counts, int label, int overlap)
    {
        for (int bin = bins - 1; bin >= 0; bin--)
        {
            int at = Locate(label, overlap, bin);
            yield return ((long)counts[at], (long)counts[at + 1]);
        }
    }

    private int Locate(int label, int overlap, int bin)
    {
        int curve = (label * overlaps) + overlap;
        return labels.Count + (2 * ((curve * bins) + bin));
    }
}
