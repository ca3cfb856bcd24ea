using System.Collections;
using System.Globalization;
using System.Text;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

/// <summary>A value would change between a member and its column. Its row is valid, so it is never skipped.</summary>
internal sealed class UnstorableValueException(string message) : Exception(message);

/// <summary>Converts one member's values to those that Parquet stores. Thread-safe.</summary>
/// <remarks>
/// A list of integers or floating-point numbers keeps the type of its elements, and any other list of numbers becomes float64. NaN and null
/// stay distinct, although training takes both as missing. The <c>Kind</c> of a <c>DateTime</c> is not stored.
/// </remarks>
internal sealed class StoredValues(string column, ValueLoss rounding)
{
    /// <summary>The decimal places of a stored decimal. Spark gives the same precision and scale to a program's decimals.</summary>
    public const int DecimalScale = 18;

    private const decimal DecimalLimit = 1e20m;

    /// <summary>Returns the memory of a string or an array of numbers, at most.</summary>
    public static long EstimateBytes(object? cell) =>
        cell is string text ? (long)sizeof(char) * text.Length : (long)sizeof(double) * (((Array?)cell)?.Length ?? 0);

    public string? CheckText(string? text)
    {
        bool hasSurrogates = text.AsSpan().ContainsAnyInRange('\uD800', '\uDFFF');
        bool isValid = !hasSurrogates || Encoding.UTF8.GetString(Encoding.UTF8.GetBytes(text!)) == text;
        if (isValid || rounding.HasFlag(ValueLoss.Surrogate)) return text;
        throw Refuse("has half of a surrogate pair, which UTF-8 cannot hold: cut strings between characters");
    }

    public string? FormatDecimal(decimal? number)
    {
        if (number is not { } value) return null;
        if (Math.Abs(value) >= DecimalLimit)
        {
            throw new UnstorableValueException(
                $"'{column}' is {RecordValues.TextOf(value)}, but a stored decimal has at most 20 digits before its point: use double");
        }

        decimal rounded = decimal.Round(value, DecimalScale);
        if (rounded == value || rounding.HasFlag(ValueLoss.DecimalPlaces)) return rounded.ToString(CultureInfo.InvariantCulture);
        throw Refuse($"is {RecordValues.TextOf(value)}, but {DecimalScale} decimal places are stored: round it");
    }

    public long? CountMicroseconds(DateTime? time) =>
        SinceEpoch(time is { Kind: DateTimeKind.Local } local ? local.ToUniversalTime().Ticks : time?.Ticks);

    public long? CountMicroseconds(DateTimeOffset? time) => SinceEpoch(time?.UtcTicks);

    public long? CountMicroseconds(TimeSpan? duration) => ToMicroseconds(duration?.Ticks);

    public long? CountMicroseconds(TimeOnly? time) => ToMicroseconds(time?.Ticks);

    /// <summary>Copies a list as float64 values, in which NaN stands for null.</summary>
    public double[]? ToDoubles(object? list)
    {
        if (list is null) return null;
        if (list is IEnumerable<double> doubles) return [.. doubles];
        if (list is IEnumerable<float> floats) return [.. floats.Select(static number => (double)number)];
        object?[] elements = [.. ((IEnumerable)list).Cast<object?>()];
        double[] numbers = CellValues.ParseVector(RecordValues.TextOf(elements))!;
        for (int at = 0; at < elements.Length; at++)
        {
            if (elements[at] is not { } element) continue;
            if (RecordValues.TryConvert(numbers[at], element.GetType(), out object? back) && element.Equals(back)) continue;
            if (rounding.HasFlag(ValueLoss.ListDigits)) break;
            throw Refuse($"has the element {RecordValues.TextOf(element)}, but such a list is stored as float64: use long or double");
        }

        return numbers;
    }

    private long? SinceEpoch(long? ticks) => ToMicroseconds(ticks) - (DateTime.UnixEpoch.Ticks / TimeSpan.TicksPerMicrosecond);

    private long? ToMicroseconds(long? ticks)
    {
        if (ticks is null) return null;
        (long whole, long rest) = Math.DivRem(ticks.Value, TimeSpan.TicksPerMicrosecond);
        if (rest == 0) return whole;
        if (!rounding.HasFlag(ValueLoss.Ticks))
        {
            throw Refuse("has a fraction of a microsecond, but whole microseconds are stored: return its Ticks");
        }

        // The last instant of a day must not move into the next, nor the longest duration out of its range.
        long nearest = whole + (2 * rest / TimeSpan.TicksPerMicrosecond);
        bool overflows = nearest % TimeSpan.MicrosecondsPerDay == 0 || Math.Abs(nearest) > long.MaxValue / TimeSpan.TicksPerMicrosecond;
        return overflows ? whole : nearest;
    }

    private UnstorableValueException Refuse(string problem) => new($"'{column}' {problem}, or set MapOptions.AllowRounding to true");
}
