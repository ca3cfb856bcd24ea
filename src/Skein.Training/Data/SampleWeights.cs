using System.Runtime.InteropServices;
using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>The weights with which a trainer draws a dataset's samples. Immutable.</summary>
internal sealed class SampleWeights
{
    private readonly double[] weights;

    /// <exception cref="ArgumentException">A weight is negative or not finite, or all are 0.</exception>
    public SampleWeights(double[] weights)
    {
        double total = weights.Sum();
        if (!(total > 0) || !double.IsFinite(total) || weights.Min() < 0)
        {
            throw new ArgumentException("sample weights must be finite and at least 0, and one must be greater", nameof(weights));
        }

        this.weights = weights;
        Checksum = (uint)Fingerprint.Of(MemoryMarshal.AsBytes(weights.AsSpan()));
    }

    public uint Checksum { get; }

    /// <summary>Returns the weights of a subset.</summary>
    public SampleWeights Among(long[] indices) => new(Array.ConvertAll(indices, index => weights[index]));

    /// <summary>Returns an order that holds, in place of each sample of <paramref name="places"/>, one drawn with replacement.</summary>
    public EpochOrder Draw(EpochOrder places, long seed, int epoch)
    {
        var bounds = new double[weights.Length];
        double total = 0;
        for (int i = 0; i < bounds.Length; i++) bounds[i] = total += weights[i];
        // The streams from 0 upwards shuffle the epochs.
        var random = new SplitMix64(seed, ~epoch);
        var drawn = new int[weights.Length];
        for (int i = 0; i < drawn.Length; i++) drawn[i] = FindFirstReaching(bounds, (1 - random.NextDouble()) * total);
        return (start, samples) =>
        {
            places(start, samples);
            foreach (ref long sample in samples) sample = drawn[sample];
        };
    }

    // Array.BinarySearch may return any of equal bounds, and so a sample of weight 0.
    private static int FindFirstReaching(double[] bounds, double value)
    {
        int low = 0;
        int high = bounds.Length - 1;
        while (low < high)
        {
            int middle = low + ((high - low) / 2);
            if (bounds[middle] < value) low = middle + 1;
            else high = middle;
        }

        return low;
    }
}
