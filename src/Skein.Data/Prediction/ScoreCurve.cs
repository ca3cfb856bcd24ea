using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Prediction;

/// <summary>
/// The scores that one class received, counted separately for its own rows and for the others. Exact up to <c>capacity</c> distinct
/// scores; beyond that, neighboring scores count as ties.
/// </summary>
internal sealed class ScoreCurve(int capacity)
{
    private Dictionary<uint, (double Positives, double Negatives)> counts = [];

    // The counts in ascending order of their keys, which the metrics and charts read many times; null after a change.
    private (uint[] Keys, (double, double)[] Counts)? sorted;
    private int shift;
    private double positives, negatives;

    /// <summary>Whether rows of both kinds were seen, without which no curve is defined.</summary>
    public bool IsDefined => positives > 0 && negatives > 0;

    public void Add(float score, bool isPositive, double weight)
    {
        if (weight > 0) Add(NumberSketch.OrderedBits(score), isPositive ? (weight, 0) : (0, weight));
    }

    /// <summary>Adds the rows of the other processes. The result does not depend on how the rows were divided.</summary>
    public void Merge(ReadingGroup peers)
    {
        // Each process first merges some of the scores, so that none receives more than about the capacity. Possible ties go to one.
        int coarsest = 32 - BitOperations.Log2((uint)capacity);
        var byOwner = Entries().ToLookup(entry => peers.OwnerOf(ValidationSplit.Mix(entry.Bits >> coarsest)));
        (uint, (double, double))[][] parts = [.. Enumerable.Range(0, peers.Size).Select(rank => byOwner[rank].ToArray())];
        shift = peers.Concat(shift).Max();
        Refill(peers.Exchange(parts).SelectMany(static part => part));
        Coarsen(peers.Concat(shift).Max() - shift);
        Coarsen(CountBitsToDrop(peers));
        Refill(peers.Concat(Entries().ToArray()));

        IEnumerable<(uint Bits, (double, double) Rows)> Entries() => counts.Select(one => (one.Key << shift, one.Value));

        void Refill(IEnumerable<(uint, (double, double))> entries)
        {
            (counts, positives, negatives, sorted) = ([], 0, 0, null);
            foreach ((uint bits, (double, double) rows) in entries) Add(bits, rows);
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

    /// <summary>Returns the threshold with the best F1 or accuracy, that value, and whether it flags every row.</summary>
    public (float Threshold, double Value, bool FlagsAll) BestThreshold(bool maximizesAccuracy)
    {
        CurvePoint[] points = [.. Points()];
        // For a rare class, it may be most accurate to flag no row.
        if (maximizesAccuracy && points[0].Threshold < 1) points = [new(1, 0, 0, 0), .. points];
        int best = points.Index().MaxBy(entry => ValueAt(entry.Item)).Index;

        // Halfway to the next score, so that rounding in an exported model does not change a decision.
        float threshold = (points[best].Threshold + points.ElementAtOrDefault(best + 1).Threshold) / 2;
        return (threshold, ValueAt(points[best]), best == points.Length - 1);

        double ValueAt(CurvePoint point) => maximizesAccuracy
            ? ((point.Recall * positives) + ((1 - point.FalsePositiveRate) * negatives)) / (positives + negatives)
            : point.Recall == 0 ? 0 : 2 / ((1 / point.Precision) + (1 / point.Recall));
    }

    /// <summary>Returns a point for every distinct score, from the highest to the lowest.</summary>
    public IEnumerable<CurvePoint> Points()
    {
        double found = 0, wrong = 0;
        (uint[] keys, (double, double)[] rows) = sorted ??= Sort();
        for (int at = keys.Length - 1; at >= 0; at--)
        {
            (uint key, (double own, double others)) = (keys[at], rows[at]);
            (found, wrong) = (found + own, wrong + others);
            yield return new(NumberSketch.FromOrderedBits(key << shift), wrong / negatives, found / positives, found / (found + wrong));
        }
    }

    private void Add(uint bits, (double Positives, double Negatives) added)
    {
        (positives, negatives, sorted) = (positives + added.Positives, negatives + added.Negatives, null);
        Add(counts, bits >> shift, added);
        while (counts.Count > capacity) Coarsen(1);
    }

    // Counting neighbours in the sorted keys is much cheaper than rebuilding the table for every bit.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private int CountBitsToDrop(ReadingGroup peers)
    {
        uint[] keys = [.. counts.Keys];
        // Any order will do in which equal prefixes are adjacent, and the sort of signed integers is precompiled.
        MemoryMarshal.Cast<uint, int>(keys.AsSpan()).Sort();
        for (int bits = 0; ; bits++)
        {
            int distinct = Math.Min(1, keys.Length);
            for (int at = 1; at < keys.Length; at++) distinct += keys[at] >> bits == keys[at - 1] >> bits ? 0 : 1;
            if (peers.Total(distinct) <= capacity) return bits;
        }
    }

    private void Coarsen(int bits)
    {
        if (bits == 0) return;
        Dictionary<uint, (double, double)> coarser = new(counts.Count);
        foreach ((uint key, (double, double) count) in counts) Add(coarser, key >> bits, count);
        counts = coarser;
        shift += bits;
    }

    private (uint[], (double, double)[]) Sort()
    {
        (uint[] keys, (double, double)[] rows) = (counts.Keys.ToArray(), counts.Values.ToArray());
        Array.Sort(keys, rows);
        return (keys, rows);
    }

    private static void Add(Dictionary<uint, (double, double)> counts, uint key, (double Positives, double Negatives) added)
    {
        ref (double Positives, double Negatives) count = ref CollectionsMarshal.GetValueRefOrAddDefault(counts, key, out _);
        count = (count.Positives + added.Positives, count.Negatives + added.Negatives);
    }
}

/// <summary>A point of a class's ROC and precision-recall curves: the result of predicting the class from a probability upwards.</summary>
/// <param name="Threshold">The lowest probability at which the class is predicted.</param>
/// <param name="FalsePositiveRate">The share of the other classes' rows for which it is predicted.</param>
/// <param name="Recall">The share of its own rows for which it is predicted; the true positive rate.</param>
/// <param name="Precision">The share of its predictions that are right.</param>
internal readonly record struct CurvePoint(float Threshold, double FalsePositiveRate, double Recall, double Precision);
