using Skein.Data.Prediction;

namespace Skein.Data.Images.Cases;

/// <summary>Scores whole patients or series, each by the mean probabilities of its images. Thread-safe.</summary>
internal sealed class CaseScore
{
    private readonly Dictionary<(ulong Case, double Truth, int Class), double> sums = [];

    /// <summary>Returns the probabilities of one case, given those of its images: [images, classes].</summary>
    public static float[] Average(float[] probabilities, int classes)
    {
        var totals = new double[classes];
        for (int at = 0; at < probabilities.Length; at++) totals[at % classes] += probabilities[at];
        return Normalize(totals);
    }

    /// <summary>Takes the probabilities [images, classes] and the true classes of some of this rank's images.</summary>
    public void Add(ImageEntry[] images, float[] probabilities, double[] truth)
    {
        lock (sums)
        {
            for (int at = 0; at < probabilities.Length; at++)
            {
                (int image, int label) = Math.DivRem(at, probabilities.Length / images.Length);
                var key = (CellKeys.Hash(images[image].Case), truth[image], label);
                sums[key] = sums.GetValueOrDefault(key) + probabilities[at];
            }
        }
    }

    /// <summary>Returns an evaluation with a row for each case of any rank. Collective.</summary>
    public Evaluation Finish(Target target, ReadingGroup peers)
    {
        var all = peers.Concat(sums.ToArray());
        var evaluation = new Evaluation(target);
        foreach (var parts in all.GroupBy(static sum => (sum.Key.Case, sum.Key.Truth)).OrderBy(static parts => parts.Key))
        {
            var totals = new double[target.Width];
            foreach (var part in parts) totals[part.Key.Class] += part.Value;
            evaluation.Add(Normalize(totals), [parts.Key.Truth]);
        }

        return evaluation;
    }

    // The probabilities of an image add up to 1.
    private static float[] Normalize(double[] totals)
    {
        double images = totals.Sum();
        return Array.ConvertAll(totals, total => (float)(total / images));
    }
}
