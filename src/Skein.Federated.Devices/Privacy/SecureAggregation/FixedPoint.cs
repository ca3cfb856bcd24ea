namespace Skein.Federated.Devices.Privacy.SecureAggregation;

/// <summary>
/// Quantizes floats to fixed-point integers for secure aggregation, so that sums are exact and independent of order. Values are first
/// clamped to the range from -clip to clip. Immutable.
/// </summary>
/// <remarks>
/// <para>
/// The defaults of this class and of <c>SecureSumPlan</c> are those of Flower's SecAgg+ (clip to ±8, 2²² levels, sums modulo 2³²), for
/// custom sums and for comparison with Flower. Federated training instead masks the 64-bit integers that it also sums without secure
/// aggregation (<c>FixedPointSum</c>): each value is weighted by the client's sample count, has a resolution of 2⁻³², and is summed modulo
/// 2⁶⁴.
/// </para>
/// <para>
/// Secure aggregation therefore gives bitwise the same model as plain aggregation, and clips nothing. With 32 bits, a round would be
/// limited to 1,023 clients, the clients' weights would need a bound known in advance, and differential privacy noise would need its own
/// quantization step and overflow margin. The cost is that clients upload twice as many bytes.
/// </para>
/// </remarks>
internal sealed class FixedPoint
{
    private readonly double clip;
    private readonly double levelsPerUnit;

    /// <summary>
    /// Creates a 32-bit fixed-point encoding that leaves room to sum the values of <see cref="MostClients"/> clients without overflow.
    /// </summary>
    /// <param name="clip">The largest magnitude of a value.</param>
    /// <param name="levels">The even number of steps from -clip to clip. The defaults are those of Flower's SecAgg+.</param>
    public FixedPoint(double clip = 8, int levels = 1 << 22)
    {
        if (!(clip > 0 && double.IsFinite(clip)))
        {
            throw new ArgumentOutOfRangeException(nameof(clip), $"the clip is {clip}: it must be finite and above 0");
        }

        if (levels < 2 || levels % 2 != 0)
        {
            throw new ArgumentOutOfRangeException(nameof(levels), $"levels is {levels}: it must be even and at least 2");
        }

        this.clip = clip;
        levelsPerUnit = levels / (2 * clip);
        MostClients = int.MaxValue / (levels / 2);
    }

    /// <summary>The number of clients whose values can be summed without overflow: 1023 with the defaults.</summary>
    public int MostClients { get; }

    /// <summary>Quantizes each value: clamps it to the encoding's range and rounds it to the nearest fixed-point integer.</summary>
    /// <exception cref="ArgumentException">A value is NaN, or the lengths differ.</exception>
    public void Encode(ReadOnlySpan<float> values, Span<int> numbers)
    {
        CheckLengths(values.Length, numbers.Length);
        for (int i = 0; i < values.Length; i++)
        {
            if (float.IsNaN(values[i])) throw new ArgumentException($"value {i} is NaN and cannot be encoded", nameof(values));
            numbers[i] = (int)Math.Round(Math.Clamp(values[i], -clip, clip) * levelsPerUnit);
        }
    }

    /// <summary>Converts the sum of the given number of clients' fixed-point vectors back to floats.</summary>
    /// <exception cref="ArgumentException">There are more clients than <see cref="MostClients"/>, or the lengths differ.</exception>
    public void Decode(ReadOnlySpan<int> sum, int clients, Span<float> values)
    {
        CheckLengths(sum.Length, values.Length);
        if (clients > MostClients)
        {
            throw new ArgumentException(
                $"a sum of {clients} clients may have overflowed, since the limit is {MostClients}: use fewer levels",
                nameof(clients));
        }

        for (int i = 0; i < sum.Length; i++) values[i] = (float)(sum[i] / levelsPerUnit);
    }

    private static void CheckLengths(int from, int to)
    {
        if (from != to) throw new ArgumentException($"the source has {from} values and the destination {to}: they must match");
    }
}
