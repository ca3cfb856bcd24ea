using System.Numerics;
using System.Numerics.Tensors;

namespace Skein.Federated.Devices.Updates;

/// <summary>
/// A weighted mean of vectors that is bitwise independent of their order. Values are rounded to multiples of 2⁻³² (2.3·10⁻¹⁰) and summed
/// exactly in 64 bits. Not thread-safe.
/// </summary>
internal sealed class FixedPointSum
{
    /// <summary>The bound on input values: every value's magnitude must be below it.</summary>
    public const float Limit = 128;

    /// <summary>The maximum total weight, chosen so that the weighted sum cannot overflow 64 bits.</summary>
    public const long LargestWeight = (1L << 24) - 1;

    /// <summary>The unit that every value is rounded to a multiple of.</summary>
    public const double Unit = 1 / Scale;

    private const double Scale = 1L << 32;

    // Added to a number below 2⁵¹, it leaves the nearest whole one, ties to even, in the lowest bits.
    private const double Rounding = 3L << 51;

    private long[] sums = [];

    /// <summary>The sum of the weights.</summary>
    public long Weight { get; private set; }

    /// <summary>The sums, in units of 2⁻³²; empty before the first vector.</summary>
    public Span<long> Numbers => sums;

    /// <summary>Adds the values, scaled by <paramref name="factor"/>, to the sum with the given <paramref name="weight"/>.</summary>
    /// <param name="values">As many as in the first vector after <see cref="TakeMean"/>.</param>
    /// <param name="weight">1 or more.</param>
    /// <param name="factor">Any finite number.</param>
    /// <exception cref="ArgumentException">A value is NaN or too large, or the total weight is too large; nothing is added.</exception>
    public void Add(ReadOnlySpan<float> values, int weight, double factor = 1)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(weight, 1);
        if (Weight == 0 && sums.Length != values.Length) sums = new long[values.Length];
        if (values.Length != sums.Length)
        {
            throw new ArgumentException($"cannot add a vector of {values.Length} values to a sum of {sums.Length} values", nameof(values));
        }

        double largest = values.Length == 0 ? 0 : Math.Abs(TensorPrimitives.MaxMagnitude(values) * factor);
        if (!(largest < Limit))
        {
            throw new ArgumentException(
                $"cannot add the vector to the fixed-point sum: its largest absolute value is {largest}, but must be finite and " +
                $"below {Limit}; clip the vector, or check whether training diverged", nameof(values));
        }

        CheckWeight(weight);
        AddRounded(values, factor * Scale, weight);
        Weight += weight;
    }

    /// <summary>Adds what others have summed.</summary>
    /// <param name="numbers">In units of 2⁻³².</param>
    /// <param name="weight">The sum of their weights, 1 or more.</param>
    /// <exception cref="ArgumentException">The weights are too large; nothing is added then.</exception>
    public void Add(ReadOnlySpan<long> numbers, long weight)
    {
        CheckWeight(weight);
        if (Weight == 0 && sums.Length != numbers.Length) sums = new long[numbers.Length];
        TensorPrimitives.Add(sums, numbers, sums);
        Weight += weight;
    }

    /// <summary>Returns the sums in units of 2⁻³², followed by the total weight.</summary>
    public long[] ToArray() => [.. sums, Weight];

    /// <summary>Writes the weighted mean and resets the sum.</summary>
    /// <exception cref="InvalidOperationException">Nothing has been added.</exception>
    public void TakeMean(Span<float> mean)
    {
        if (Weight == 0) throw new InvalidOperationException("the sum is empty: add a vector first");
        TakeSum(mean, 1.0 / Weight);
    }

    /// <summary>Writes the weighted sum times <paramref name="factor"/> and resets the sum.</summary>
    public void TakeSum(Span<float> sum, double factor)
    {
        ArgumentOutOfRangeException.ThrowIfNotEqual(sum.Length, sums.Length);
        double scale = factor / Scale;
        for (int i = 0; i < sum.Length; i++) sum[i] = (float)(sums[i] * scale);
        Array.Clear(sums);
        Weight = 0;
    }

    private void AddRounded(ReadOnlySpan<float> values, double scale, long weight)
    {
        long offset = BitConverter.DoubleToInt64Bits(Rounding);
        int i = 0;
        for (; i <= values.Length - Vector<float>.Count; i += Vector<float>.Count)
        {
            Vector.Widen(new Vector<float>(values[i..]), out Vector<double> low, out Vector<double> high);
            Add(low, sums.AsSpan(i));
            Add(high, sums.AsSpan(i + Vector<double>.Count));
        }

        for (; i < values.Length; i++)
        {
            sums[i] += weight * (BitConverter.DoubleToInt64Bits((values[i] * scale) + Rounding) - offset);
        }

        void Add(Vector<double> part, Span<long> target)
        {
            Vector<long> rounded = Vector.AsVectorInt64((part * scale) + new Vector<double>(Rounding)) - new Vector<long>(offset);
            (new Vector<long>(target) + (rounded * weight)).CopyTo(target);
        }
    }

    private void CheckWeight(long weight)
    {
        if (Weight + weight <= LargestWeight) return;
        throw new ArgumentException(
            $"the weights add up to {Weight + weight}, and at most {LargestWeight} can be summed exactly: use fewer clients per round",
            nameof(weight));
    }
}
