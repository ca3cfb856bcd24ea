using System.Runtime.CompilerServices;
using System.Text.Json.Serialization;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>The forms in which an encoded row holds its numbers, vectors and dates.</summary>
[JsonConverter(typeof(JsonStringEnumConverter<NumberFeatures>))]
internal enum NumberFeatures
{
    /// <summary>As their encoders scale them, for networks.</summary>
    [JsonStringEnumMemberName("scaled")] Scaled,

    /// <summary>As <see cref="RawFeatures"/> at the end of the row, for trees.</summary>
    [JsonStringEnumMemberName("raw")] Raw,

    /// <summary>The scaled row, followed by the <see cref="RawFeatures"/>.</summary>
    [JsonStringEnumMemberName("both")] Both,
}

/// <summary>
/// The features of numbers, vectors and dates for trees: unscaled, with NaN for a missing value. A date becomes its days since
/// <see cref="DateTimeEncoder.Start"/> and its phase, from 0 to 1, in each period. A split turns the smallest rounding difference into
/// another prediction, so only operations that every runtime rounds alike are used.
/// </summary>
internal static class RawFeatures
{
    public const double DaySeconds = 86_400;

    /// <summary>Returns the number of a column's raw features; 0 for a column of another type.</summary>
    public static int WidthOf(ColumnEncoder encoder) => encoder switch
    {
        NumberEncoder => 1,
        VectorEncoder => encoder.Width,
        DateTimeEncoder date => 1 + date.Periods.Count,
        _ => 0,
    };

    /// <summary>Writes the features of row i at <c>features[i * stride]</c>.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static void Encode(ColumnEncoder encoder, Column column, Span<float> features, int stride)
    {
        if (encoder is VectorEncoder vectors)
        {
            for (int row = 0; row < column.Length; row++)
            {
                double[]? vector = vectors.Checked(column.Vectors[row]);
                for (int i = 0; i < vectors.Width; i++) features[(row * stride) + i] = vector is null ? float.NaN : (float)vector[i];
            }

            return;
        }

        ReadOnlySpan<double> values = column.Numbers;
        if (encoder is not DateTimeEncoder date)
        {
            double offset = ((NumberEncoder)encoder).Offset;
            for (int row = 0; row < values.Length; row++) features[row * stride] = (float)(values[row] - offset);
            return;
        }

        for (int row = 0; row < values.Length; row++)
        {
            features[row * stride] = (float)((values[row] - date.Start) / DaySeconds);
            for (int i = 0; i < date.Periods.Count; i++)
            {
                double turns = values[row] / date.Periods[i];
                features[(row * stride) + 1 + i] = (float)(turns - Math.Floor(turns));
            }
        }
    }
}
