using System.Runtime.CompilerServices;
using System.Text.Json.Serialization;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>
/// Encodes a number by <see cref="Squash"/>: robust scaling and smooth clipping (Holzmüller, Grinsztajn and Steinwart 2024, "Better by
/// default"). A missing value becomes 0, and with <see cref="FlagsMissing"/> a second feature is 1 for it and 0 otherwise.
/// </summary>
internal sealed class NumberEncoder : ColumnEncoder
{
    /// <summary>The limit to which a scaled value is clamped before <see cref="Squash"/> squares it.</summary>
    public const float Limit = 1e4f;

    /// <summary>The value that becomes 0: usually the median.</summary>
    public required float Center { get; init; }

    /// <summary>The distance from <see cref="Center"/> that becomes about 1: usually the interquartile range. Above 0.</summary>
    public required float Spread { get; init; }

    /// <summary>Whether a second feature marks missing values.</summary>
    public bool FlagsMissing { get; init; }

    /// <summary>
    /// Is subtracted in float64 before anything else, so that large numbers in a narrow range keep their last digits. <see cref="Center"/>
    /// is relative to it. Default 0.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    public double Offset { get; init; }

    /// <summary>
    /// For a skewed amount, the value above which its scale is logarithmic: <c>asinh(x / LogScale)</c> replaces both the value and
    /// <see cref="Center"/>, and <see cref="Spread"/> is on that scale. Null (the default) keeps the scale linear.
    /// </summary>
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    public float? LogScale { get; init; }

    /// <summary>
    /// Strictly ascending quantiles of the encoded value, between which a model may learn separate slopes. They do not change the features,
    /// and may be empty.
    /// </summary>
    public IReadOnlyList<float> Knots { get; init; } = [];

    /// <summary>The least and the greatest training value, by which unusual values are recognized; null if they are unknown.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)]
    internal double[]? Range { get; init; }

    /// <summary>Whether the feature is the <c>z</c> of <see cref="Squash"/>, without the smooth clipping.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool IsLinear { get; init; }

    /// <summary>Whether an infinite value counts as missing. Without clipping, it would outweigh all other rows.</summary>
    [JsonInclude]
    [JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)]
    internal bool SkipsInfinite { get; init; }

    /// <summary>
    /// Returns <c>z / sqrt(1 + z * z / 9)</c> for <c>z = clamp((value - center) / spread, -Limit, Limit)</c>, computed in float32, or 0 for
    /// NaN. The result is within ±3, so an outlier cannot dominate a row.
    /// </summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    public static float Squash(float value, float center, float spread)
    {
        float z = Scale(value, center, spread);
        return z / MathF.Sqrt(1 + (z * z / 9));
    }

    /// <summary>Applies a <see cref="LogScale"/>. It computes in float64, so that all platforms round to the same float32.</summary>
    internal static float OnScale(float value, float? logScale) => logScale is { } scale ? (float)Math.Asinh((double)value / scale) : value;

    internal static bool IsScale(float center, float spread) => float.IsFinite(center) && float.IsFinite(spread) && spread > 0;

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        ReadOnlySpan<double> values = column.Numbers;
        float center = OnScale(Center, LogScale);
        for (int row = 0; row < values.Length; row++)
        {
            float value = OnScale((float)(values[row] - Offset), LogScale);
            if (SkipsInfinite && float.IsInfinity(value)) value = float.NaN;
            features[row * stride] = IsLinear ? Scale(value, center, Spread) : Squash(value, center, Spread);
            if (FlagsMissing && float.IsNaN(value)) features[(row * stride) + 1] = 1;
        }
    }

    internal override bool IsValid() => IsScale(Center, Spread) && IsScale((float)Offset, LogScale ?? 1)
        && Knots.Zip(Knots.Skip(1)).All(static pair => pair.First < pair.Second);

    private protected override int CountFeatures() => FlagsMissing ? 2 : 1;

    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    private static float Scale(float value, float center, float spread) =>
        float.IsNaN(value) ? 0 : Math.Clamp((value - center) / spread, -Limit, Limit);
}

/// <summary>
/// Encodes each element of a list of numbers by <see cref="NumberEncoder.Squash"/>. A missing list or element becomes zeros; a list of
/// another length is an error.
/// </summary>
internal sealed class VectorEncoder : ColumnEncoder
{
    /// <summary>The center of each element.</summary>
    public required IReadOnlyList<float> Centers { get; init; }

    /// <summary>The spread of each element, above 0.</summary>
    public required IReadOnlyList<float> Spreads { get; init; }

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        ReadOnlySpan<double[]?> values = column.Vectors;
        for (int row = 0; row < values.Length; row++)
        {
            if (Checked(values[row]) is not { } vector) continue;
            for (int i = 0; i < vector.Length; i++)
            {
                features[(row * stride) + i] = NumberEncoder.Squash((float)vector[i], Centers[i], Spreads[i]);
            }
        }
    }

    /// <summary>Returns a list of the right length, or null for a missing one.</summary>
    internal double[]? Checked(double[]? vector) => vector is null or [] ? null
        : vector.Length == Centers.Count ? vector
        : throw new InvalidDataException($"column '{Name}' has a list of {vector.Length} numbers, but the model takes {Centers.Count}");

    internal override bool IsValid() =>
        Centers.Count == Spreads.Count && Centers.Zip(Spreads, NumberEncoder.IsScale).All(static isScale => isScale);

    private protected override int CountFeatures() => Centers.Count;
}

/// <summary>
/// Encodes an instant t, in seconds since 1970, in float64. With <see cref="HasTrend"/>, the first feature is
/// <c>clamp((t - Start) / (End - Start), 0, 1) * 2 - 1</c>. Then come the sine and the cosine of <c>2π * t / period</c> for each of
/// <see cref="Periods"/>. A missing value becomes zeros, and with <see cref="FlagsMissing"/> a last feature is 1 for it.
/// </summary>
internal sealed class DateTimeEncoder : ColumnEncoder
{
    /// <summary>The earliest training value, leaving out placeholders such as 1900-01-01.</summary>
    public required double Start { get; init; }

    /// <summary>The latest training value, leaving out placeholders such as 9999-12-31; after <see cref="Start"/>.</summary>
    public required double End { get; init; }

    /// <summary>Whether the position between <see cref="Start"/> and <see cref="End"/> is a feature. Default true.</summary>
    public bool HasTrend { get; init; } = true;

    /// <summary>The cycles in seconds, such as a day, a week and a year.</summary>
    public IReadOnlyList<double> Periods { get; init; } = [];

    /// <summary>Whether a last feature marks missing values.</summary>
    public bool FlagsMissing { get; init; }

    /// <summary>Whether the training data wrote 01/02/2024 for 1 February; null if it had no such dates.</summary>
    public bool? DayFirst { get; init; }

    /// <summary>
    /// Whether the training rows, in order of time, form long episodes of one class. They are then far fewer independent samples than
    /// rows, and a model needs more regularization. It does not change the features.
    /// </summary>
    public bool HasEpisodes { get; init; }

    /// <inheritdoc/>
    public override ColumnSpec ToSpec() => base.ToSpec() with { DayFirst = DayFirst };

    internal DateTimeEncoder WithEpisodes() => new()
    {
        Name = Name,
        Start = Start,
        End = End,
        HasTrend = HasTrend,
        Periods = Periods,
        FlagsMissing = FlagsMissing,
        DayFirst = DayFirst,
        HasEpisodes = true,
    };

    internal override void Encode(Column column, Span<float> features, int stride)
    {
        ReadOnlySpan<double> values = column.Numbers;
        for (int row = 0; row < values.Length; row++)
        {
            if (FlagsMissing && double.IsNaN(values[row])) features[(row * stride) + Width - 1] = 1;
            if (!double.IsFinite(values[row])) continue;
            int at = row * stride;
            if (HasTrend) features[at++] = (float)((Math.Clamp((values[row] - Start) / (End - Start), 0, 1) * 2) - 1);
            for (int i = 0; i < Periods.Count; i++)
            {
                (double sine, double cosine) = Math.SinCos(Math.Tau * Remainder(values[row], Periods[i]) / Periods[i]);
                features[at++] = (float)sine;
                features[at++] = (float)cosine;
            }
        }
    }

    internal override bool IsValid() => Start < End && Periods.All(static period => period > 0);

    private protected override int CountFeatures() => (HasTrend ? 1 : 0) + (2 * Periods.Count) + (FlagsMissing ? 1 : 0);

    // Gives exactly the result of %, whose library call is slow for large quotients.
    private static double Remainder(double value, double period) =>
        value > 0 && Math.FusedMultiplyAdd(-Math.Floor(value / period), period, value) is >= 0 and var rest && rest < period
            ? rest
            : value % period;
}
