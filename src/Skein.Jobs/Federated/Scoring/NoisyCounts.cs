namespace Skein.Jobs.Federated.Scoring;

/// <summary>Estimates a histogram from counts with Gaussian noise. Exact counts pass unchanged.</summary>
internal static class NoisyCounts
{
    // In standard deviations: the charge for each bin of a range, and the rest that noise alone reaches once in a hundred histograms.
    private const double BinCost = 0.5, MinSignal = 7;

    /// <summary>Sets all counts to 0 but those of the range that stands out most from the noise, if any does.</summary>
    public static double[] KeepSignal(double[] counts, double deviation)
    {
        Range range = ..0;
        double best = MinSignal * deviation;
        double gain = 0;
        for (int start = 0, bin = 0; bin < counts.Length; bin++)
        {
            if (gain <= 0) start = bin;
            gain = Math.Max(0, gain) + counts[bin] - (BinCost * deviation);
            if (gain <= best) continue;
            best = gain;
            range = start..(bin + 1);
        }

        var kept = new double[counts.Length];
        counts.AsSpan(range).CopyTo(kept.AsSpan(range));
        return kept;
    }

    /// <summary>Takes negative counts from their neighbours on both sides. Setting them to 0 would add rows to every empty bin.</summary>
    public static double[] RemoveNegatives(double[] counts)
    {
        double total = Math.Max(0, counts.Sum());
        double[] upwards = CarryDebts(counts, total);
        double[] downwards = CarryDebts([.. Enumerable.Reverse(counts)], total);
        return [.. upwards.Select((count, bin) => (count + downwards[^(bin + 1)]) / 2)];
    }

    private static double[] CarryDebts(double[] counts, double total)
    {
        var result = new double[counts.Length];
        double sum = 0, placed = 0;
        for (int bin = 0; bin < counts.Length; bin++)
        {
            sum += counts[bin];
            result[bin] = Math.Max(0, Math.Min(sum, total) - placed);
            placed += result[bin];
        }

        return result;
    }
}
