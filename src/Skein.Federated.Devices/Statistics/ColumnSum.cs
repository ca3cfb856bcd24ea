using System.Numerics;
using System.Text.Json.Serialization;

namespace Skein.Federated.Devices.Statistics;

/// <summary>One part of a <see cref="StatisticsQuery"/>: a vector that is a sum over rows, and so can be summed over devices.</summary>
[JsonPolymorphic(TypeDiscriminatorPropertyName = "kind")]
[JsonDerivedType(typeof(ValueCount), "count")]
[JsonDerivedType(typeof(ExactMoments), "moments")]
[JsonDerivedType(typeof(BoundedMoments), "bounded-moments")]
[JsonDerivedType(typeof(HashCounts), "hash-counts")]
[JsonDerivedType(typeof(SpellingVotes), "spelling")]
[JsonDerivedType(typeof(PackedSpelling), "packed-spelling")]
[JsonDerivedType(typeof(BucketCounts), "bucket-counts")]
internal abstract record ColumnSum
{
    /// <summary>The length of the vector.</summary>
    internal abstract long Length { get; }

    /// <summary>Returns whether the settings are in range and, under noise, whether one row's influence is bounded.</summary>
    public abstract bool IsValid(bool hasNoise);

    /// <summary>Adds the device's rows.</summary>
    /// <param name="sum">The vector.</param>
    /// <param name="columns">The device's values.</param>
    /// <param name="unit">The largest norm of one row's contribution; null for exact counts.</param>
    public abstract void AddTo(Span<long> sum, LocalColumns columns, double? unit);
}

/// <summary>The number of a number column's values that are not missing, or with a null column the number of rows.</summary>
internal sealed record ValueCount(string? Column) : ColumnSum
{
    /// <summary>Counts only the values below this bound, and no rows.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public double? Below { get; init; }

    /// <summary>Counts the device once if a row has no value in this category column.</summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public string? EmptyIn { get; init; }

    internal override long Length => 1;

    public override bool IsValid(bool hasNoise) => !hasNoise;

    public override void AddTo(Span<long> sum, LocalColumns columns, double? unit) => sum[0] += (Column, Below) switch
    {
        _ when EmptyIn is not null => columns.HasEmptyCell(EmptyIn) ? 1 : 0,
        (null, null) => columns.Rows,
        (null, _) => 0,
        ({ } name, null) => columns.NumbersOf(name).Length,
        ({ } name, { } bound) => columns.CountBelow(name, bound),
    };
}

/// <summary>
/// The count, sum and sum of squares of a column, in fixed point with enough 32-bit digits for any float32. Nothing cancels when the
/// variance is derived, so a column of timestamps is as accurate as one near zero.
/// </summary>
internal sealed record ExactMoments(string Column) : ColumnSum
{
    private const int FractionBits = 128, DigitBits = 32, SumDigits = 10, SquareDigits = 18;

    internal override long Length => 1 + SumDigits + SquareDigits;

    public override bool IsValid(bool hasNoise) => !hasNoise;

    public override void AddTo(Span<long> sum, LocalColumns columns, double? unit)
    {
        if (columns.UngroupedOf(Column) is not [var first, ..] values) return;
        double mean = first + values.Average(value => value - first), spread = values.Sum(value => (value - mean) * (value - mean));
        var centre = new BigInteger(Math.ScaleB(mean, FractionBits));
        sum[0] += values.Length;
        AddDigits(sum.Slice(1, SumDigits), values.Length * centre);
        AddDigits(sum[(1 + SumDigits)..], new BigInteger(Math.ScaleB(spread, 2 * FractionBits)) + (values.Length * centre * centre));
    }

    /// <summary>Returns the mean and standard deviation; null if no device had a value.</summary>
    public static (double Mean, double Deviation)? Read(ReadOnlySpan<long> sum)
    {
        long count = sum[0];
        if (count < 1) return null;
        BigInteger total = Join(sum.Slice(1, SumDigits)), squares = Join(sum[(1 + SumDigits)..]);
        double variance = Math.ScaleB((double)((count * squares) - (total * total)) / count / count, -2 * FractionBits);
        return (Math.ScaleB((double)total / count, -FractionBits), Math.Sqrt(Math.Max(0, variance)));
    }

    private static void AddDigits(Span<long> digits, BigInteger number)
    {
        BigInteger rest = BigInteger.Abs(number);
        for (int i = 0; i < digits.Length; i++, rest >>= DigitBits) digits[i] += number.Sign * (long)(rest & uint.MaxValue);
    }

    private static BigInteger Join(ReadOnlySpan<long> digits)
    {
        BigInteger number = 0;
        for (int i = digits.Length - 1; i >= 0; i--) number = (number << DigitBits) + digits[i];
        return number;
    }
}

/// <summary>The sums of 1, u and 2u² − 1, where u is a value clamped to a public range and mapped to [−1, 1].</summary>
internal sealed record BoundedMoments(string Column, double Minimum, double Maximum) : ColumnSum
{
    // A count below so many standard deviations of the noise gives a worse estimate than the range alone.
    private const double MinSignal = 4;

    internal override long Length => 3;

    private double Middle => (Minimum + Maximum) / 2;

    private double Radius => (Maximum - Minimum) / 2;

    public override bool IsValid(bool hasNoise) => hasNoise && Minimum >= float.MinValue && Maximum <= float.MaxValue && Radius > 0;

    public override void AddTo(Span<long> sum, LocalColumns columns, double? unit)
    {
        double weight = unit!.Value / Math.Sqrt(Length);
        foreach (double value in columns.NumbersOf(Column))
        {
            double u = Math.Clamp((value - Middle) / Radius, -1, 1);
            sum[0] += (long)weight;
            sum[1] += (long)(weight * u);
            sum[2] += (long)(weight * ((2 * u * u) - 1));
        }
    }

    /// <summary>Returns the estimated mean and standard deviation; null if the noise drowns them.</summary>
    /// <param name="sum">The noisy sum.</param>
    /// <param name="noise">The standard deviation of the noise on each of its numbers.</param>
    public (double Mean, double Deviation)? Read(ReadOnlySpan<long> sum, double noise)
    {
        double count = sum[0];
        if (count < MinSignal * noise) return null;
        double mean = Math.Clamp(sum[1] / count, -1, 1);
        // A variance that noise made too small would blow the feature up, so it is at least its own standard error.
        double variance = Math.Clamp((((sum[2] / count) + 1) / 2) - (mean * mean), noise / count, 1);
        return (Middle + (Radius * mean), Radius * Math.Sqrt(variance));
    }
}
