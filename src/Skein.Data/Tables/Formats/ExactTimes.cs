using System.Globalization;
using System.Numerics;
using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// Converts Arrow's timestamps, times of day and durations to text and back. A column's seconds in float64 would lose nanoseconds, and
/// round 9999-12-31 23:59:59.999999 out of the calendar.
/// </summary>
internal static class ExactTimes
{
    private const long DaySeconds = 86_400;
    private const int NanosecondDigits = 9;

    /// <summary>Returns the function that spells a row, which outlives the array; null if the array holds no times.</summary>
    public static Func<int, string?>? Spell(IArrowArray array)
    {
        long?[]? counts = array switch
        {
            TimestampArray or Time64Array or DurationArray => [.. (IEnumerable<long?>)(PrimitiveArray<long>)array],
            Time32Array times => [.. Enumerable.Range(0, times.Length).Select(row => (long?)times.GetValue(row))],
            _ => null,
        };
        if (counts is null) return null;
        var type = StoredType.Of(array.Data.DataType);
        return row => counts[row] is { } count ? Format(type, count) : null;
    }

    /// <summary>Returns a timestamp in ISO 8601, a time as 14:35:07 or a duration in seconds; null outside the calendar.</summary>
    public static string? Format(StoredType type, BigInteger count)
    {
        int digits = DigitsOf(type.Unit);
        if (type.Id == ArrowTypeId.Duration) return DecimalText.Format(count, digits);

        BigInteger unitsInSecond = BigInteger.Pow(10, digits);
        BigInteger part = ((count % unitsInSecond) + unitsInSecond) % unitsInSecond;
        long seconds = (long)((count - part) / unitsInSecond);
        string fraction = DecimalText.Format(part, digits).TrimStart('0');
        if (type.Id != ArrowTypeId.Timestamp)
        {
            if (seconds < 0) return DecimalText.Format(count, digits);
            return string.Create(CultureInfo.InvariantCulture, $"{seconds / 3600:D2}:{seconds / 60 % 60:D2}:{seconds % 60:D2}{fraction}");
        }

        if (seconds < DateText.Min || seconds >= DateText.Max) return null;
        bool lacksTime = seconds % DaySeconds == 0 && fraction != "";
        return DateText.Format(seconds) + (lacksTime ? "T00:00:00" : "") + fraction;
    }

    /// <summary>Returns the nearest number of a type's units. A timestamp may have an offset, and a time may be in seconds.</summary>
    /// <exception cref="FormatException">The text is no such value.</exception>
    public static BigInteger Parse(StoredType type, string text)
    {
        int digits = DigitsOf(type.Unit);
        if (type.Id != ArrowTypeId.Timestamp && !text.Contains(':')) return DecimalText.Parse(text, digits);

        (string whole, long nanoseconds) = SplitFraction(text);
        double seconds = double.NaN;
        if (type.Id == ArrowTypeId.Timestamp) seconds = DateText.Parse(whole).DayFirst;
        else if (TimeText.TryParse(whole, out double clock)) seconds = clock;
        if (double.IsNaN(seconds)) throw new FormatException($"{CellText.Quote(text)} is not a time");

        BigInteger unit = BigInteger.Pow(10, NanosecondDigits - digits);
        return ((long)seconds * BigInteger.Pow(10, digits)) + ((nanoseconds + (unit / 2)) / unit);
    }

    private static int DigitsOf(TimeUnit unit) => unit switch
    {
        TimeUnit.Second => 0,
        TimeUnit.Millisecond => 3,
        TimeUnit.Microsecond => 6,
        _ => NanosecondDigits,
    };

    private static (string Whole, long Nanoseconds) SplitFraction(string text)
    {
        int point = text.IndexOf('.');
        if (point < 0) return (text, 0);
        string fraction = string.Concat(text.Skip(point + 1).TakeWhile(char.IsAsciiDigit));
        long nanoseconds = long.Parse(fraction.PadRight(NanosecondDigits, '0')[..NanosecondDigits], CultureInfo.InvariantCulture);
        return (text.Remove(point, 1 + fraction.Length), nanoseconds);
    }
}
