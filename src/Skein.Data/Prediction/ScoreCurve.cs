using System.Numerics;
using System.Runtime.InteropServices;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction;

/// <summary>
/// The scores that one class received, counted separately for its own rows and for the others. Exact up to <c>capacity</c> distinct
/// scores; beyond that, neighboring scores count as ties.
/// </summary>
internal sealed class ScoreCurve(int capacity)
{
    private Dictionary<uint, (long Positives, long Negatives)> counts = [];

    // The counts in ascending order of their keys, which the metrics and charts read many times; null after a change.
    private (uint[] Keys, (long, long)[] Counts)? sorted;
    private int shift;
    private long positives, negatives;

    /// <summary>Whether rows of both kinds were seen, without which no curve is defined.</summary>
    public bool IsDefined => positives > 0 && negatives > 0;

    public void Add(float score, bool isPositive, long rows) => Add(NumberSketch.OrderedBits(score), isPositive ? (rows, 0) : (0, rows));

    /// <summary>Adds the rows of the other processes. The result does not depend on how the rows were divided.</summary>
    public void Merge(ReadingGroup peers)
    {
        // Each process first merges some of the scores, so that none receives more than about the capacity. Possible ties go to one.
        int coarsest = 32 - BitOperations.Log2((uint)capacity);
        var byOwner = Entries().ToLookup(entry => peers.OwnerOf(ValidationSplit.Mix(entry.Bits >> coarsest)));
        (uint, (long, long))[][] parts = [.. Enumerable.Range(0, peers.Size).Select(rank => byOwner[rank].ToArray())];
        shift = peers.Concat(shift).Max();
        Refill(peers.Exchange(parts).SelectMany(static part => part));
        for (int agreed = peers.Concat(shift).Max(); shift < agreed;) Coarsen();
        while (peers.Concat(counts.Count).Sum() > capacity) Coarsen();
        Refill(peers.Concat(Entries().ToArray()));

        IEnumerable<(uint Bits, (long, long) Rows)> Entries() => counts.Select(one => (one.Key << shift, one.Value));

        void Refill(IEnumerable<(uint, (long, long))> entries)
        {
            (counts, positives, negatives, sorted) = ([], 0, 0, null);
            foreach ((uint bits, (long, long) rows) in entries) Add(bits, rows);
        }
    }

    /// <summary>Returns the area under the ROC curve and the average precision, as scikit-learn defines them.</summary>
    public (double Auc, double AveragePrecision) Areas()
    {
        double auc = 0, precision = 0;
        CurvePoint last = default;
        foreach (CurvePoint point in Points())
        {
            auc += (point.FalsePositiveRate - last.FalsePositiveRate) * (point.Recall + last.Recall) / 2;
            precision += (point.Recall - last.Recall) * point.Precision;
            last = point;
        }

        return (auc, precision);
    }

    /// <summary>Returns a point for every distinct score, from the highest to the lowest.</summary>
    public IEnumerable<CurvePoint> Points()
    {
        double found = 0, wrong = 0;
        (uint[] keys, (long, long)[] rows) = sorted ??= Sort();
        for (int at = keys.Length - 1; at >= 0; at--)
        {
            (uint key, (long own, long others)) = (keys[at], rows[at]);
            (found, wrong) = (found + own, wrong + others);
            yield return new(NumberSketch.FromOrderedBits(key << shift), wrong / negatives, found / positives, found / (found + wrong));
        }
    }

    private void Add(uint bits, (long Positives, long Negatives) added)
    {
        (positives, negatives, sorted) = (positives + added.Positives, negatives + added.Negatives, null);
        Add(counts, bits >> shift, added);
        while (counts.Count > capacity) Coarsen();
    }

    private void Coarsen()
    {
        Dictionary<uint, (long, long)> coarser = new(counts.Count);
        foreach ((uint key, (long, long) count) in counts) Add(coarser, key >> 1, count);
        (counts, shift) = (coarser, shift + 1);
    }

    private (uint[], (long, long)[]) Sort()
    {
        (uint[] keys, (long, long)[] rows) = (counts.Keys.ToArray(), counts.Values.ToArray());
        Array.Sort(keys, rows);
        return (keys, rows);
    }

    private static void Add(Dictionary<uint, (long, long)> counts, uint key, (long Positives, long Negatives) added)
    {
        ref (long Positives, long Negatives) count = ref CollectionsMarshal.GetValueRefOrAddDefault(counts, key, out _);
        count = (count.Positives + added.Positives, count.Negatives + added.Negatives);
    }
}

/// <summary>A point of a class's ROC and precision-recall curves: the result of predicting the class from a probability upwards.</summary>
/// <param name="Threshold">The lowest probability at which the class is predicted.</param>
/// <param name="FalsePositiveRate">The share of the other classes' rows for which it is predicted.</param>
/// <param name="Recall">The share of its own rows for which it is predicted; the true positive rate.</param>
/// <param name="Precision">The share of its predictions that are right.</param>
public readonly record struct CurvePoint(float Threshold, double FalsePositiveRate, double Recall, double Precision);
