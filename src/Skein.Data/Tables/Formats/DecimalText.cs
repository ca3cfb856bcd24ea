using System.Globalization;
using System.Numerics;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Formats;

/// <summary>Converts between the digits of a decimal of any length, and the integer and scale as which Arrow stores it.</summary>
internal static class DecimalText
{
    /// <summary>The number of digits that every float64 keeps.</summary>
    public const int DoubleDigits = 15;

    /// <summary>Returns the digits without an exponent or zeros at the end of a fraction, so that equal decimals are equal cells.</summary>
    public static string Format(BigInteger unscaled, int scale)
    {
        if (scale <= 0) return (unscaled * BigInteger.Pow(10, -scale)).ToString(CultureInfo.InvariantCulture);
        string digits = BigInteger.Abs(unscaled).ToString(CultureInfo.InvariantCulture).PadLeft(scale + 1, '0');
        string text = $"{(unscaled.Sign < 0 ? "-" : "")}{digits.AsSpan(..^scale)}.{digits.AsSpan(^scale..)}";
        return RecordValues.TrimZeros(text).ToString();
    }

    /// <summary>Returns a number times ten to the power of the scale.</summary>
    /// <exception cref="OverflowException">The number has more decimals than that.</exception>
    public static BigInteger Parse(string text, int scale)
    {
        int exponent = text.AsSpan().IndexOfAny('e', 'E');
        if (exponent >= 0) scale += int.Parse(text.AsSpan(exponent + 1), CultureInfo.InvariantCulture);
        string scaled = string.Create(CultureInfo.InvariantCulture, $"{(exponent < 0 ? text : text[..exponent])}e{scale}");
        return BigInteger.Parse(scaled, NumberStyles.Float, CultureInfo.InvariantCulture);
    }

    /// <summary>Returns whether the result of <see cref="Format"/> is certain to be the spelling of its nearest float64.</summary>
    public static bool FitsDouble(ReadOnlySpan<char> text)
    {
        text = text.TrimStart('-');
        return text.Length - text.Count('.') <= DoubleDigits && !text.StartsWith("0.0000");
    }
}
