using System.Collections;
using System.Numerics;
using System.Text.Json;
using Skein.Preprocessing.Csv;

namespace Skein.Preprocessing.Records;

/// <summary>The kind of cell that a .NET type becomes.</summary>
internal enum ValueKind { Unsupported, Number, Boolean, Date, Text, Vector }

/// <summary>Converts .NET values to the cells that a CSV file would have, and back, the same way in every culture.</summary>
internal static class RecordValues
{
    /// <summary>The characters that any number, date or <see cref="Guid"/> fits into.</summary>
    public const int BufferLength = 64;

    /// <summary>The supported types, for messages.</summary>
    public const string Supported = "a number, string, bool, enum, Guid, date, time or list of numbers";

    /// <summary>The format of dates: ISO 8601, with an offset only if the value has one.</summary>
    public const string DateFormat = "O";

    private static readonly CultureInfo Invariant = CultureInfo.InvariantCulture;

    /// <summary>Returns the kind of a type. An <see cref="object"/> or a <see cref="JsonElement"/> is known only as text.</summary>
    public static ValueKind KindOf(Type type)
    {
        type = Nullable.GetUnderlyingType(type) ?? type;
        if (type == typeof(bool)) return ValueKind.Boolean;
        if (type == typeof(DateTime) || type == typeof(DateTimeOffset) || type == typeof(DateOnly)) return ValueKind.Date;
        if (IsInteger(type) || IsFraction(type) || type == typeof(TimeSpan) || type == typeof(TimeOnly)) return ValueKind.Number;
        if (type == typeof(string) || type == typeof(object) || type == typeof(JsonElement) || typeof(IFormattable).IsAssignableFrom(type))
        {
            return ValueKind.Text;
        }

        Type? element = ElementOf(type);
        // Bytes are a file or a row version.
        return element is not null && element != typeof(byte) && KindOf(element) == ValueKind.Number
            ? ValueKind.Vector
            : ValueKind.Unsupported;
    }

    /// <summary>Returns the type of the elements of an array or a generic collection; null for other types.</summary>
    public static Type? ElementOf(Type type)
    {
        if (type.IsSZArray) return type.GetElementType();
        return typeof(IEnumerable).IsAssignableFrom(type) && type.GenericTypeArguments is [var only] ? only : null;
    }

    /// <summary>Returns a value's cell, or null if it is missing. Durations and times of day are seconds.</summary>
    /// <exception cref="ArgumentException">No column can have a value of this type.</exception>
    public static string? TextOf(object? value) => TextOf(value, isElement: false);

    /// <summary>Converts a cell or a predicted number to a type of one value. A number is rounded for an integer type.</summary>
    /// <returns>False if the type cannot hold the value.</returns>
    public static bool TryConvert(object? value, Type type, out object? result)
    {
        Type plain = Nullable.GetUnderlyingType(type) ?? type;
        result = value;
        if (plain.IsInstanceOfType(value)) return true;
        if (TextOf(value) is not { } text)
        {
            result = type == typeof(float) ? float.NaN : type == typeof(double) ? (object)double.NaN : null;
            return result is not null || plain != type || !type.IsValueType;
        }

        try
        {
            result = value is string || !(plain.IsEnum || plain == typeof(bool)) ? Parse(text, plain, rounds: value is not string) : null;
        }
        catch (Exception error) when (error is FormatException or OverflowException or InvalidCastException or ArgumentException)
        {
            result = null;
        }

        return result is not null;
    }

    /// <summary>Drops the zeros at the end of a decimal's fraction, so that equal decimals are equal cells.</summary>
    public static ReadOnlySpan<char> TrimZeros(ReadOnlySpan<char> text) => text.Contains('.') ? text.TrimEnd('0').TrimEnd('.') : text;

    private static bool IsInteger(Type type) => (!type.IsEnum && Type.GetTypeCode(type) is >= TypeCode.SByte and <= TypeCode.UInt64)
        || type == typeof(Int128) || type == typeof(UInt128) || type == typeof(BigInteger);

    private static bool IsFraction(Type type) =>
        type == typeof(double) || type == typeof(float) || type == typeof(decimal) || type == typeof(Half);

    private static string? TextOf(object? value, bool isElement) => value switch
    {
        null or DBNull or double.NaN or float.NaN or JsonElement { ValueKind: JsonValueKind.Null or JsonValueKind.Undefined } => null,
        string text => text,
        bool flag => flag ? "true" : "false",
        JsonElement json => json.ValueKind == JsonValueKind.String ? json.GetString() : json.GetRawText(),
        DateTime or DateTimeOffset or DateOnly => ((IFormattable)value).ToString(DateFormat, Invariant),
        TimeSpan duration => duration.TotalSeconds.ToString(Invariant),
        TimeOnly time => time.ToTimeSpan().TotalSeconds.ToString(Invariant),
        decimal number => TrimZeros(number.ToString(Invariant)).ToString(),
        IFormattable formattable => formattable.ToString(null, Invariant),
        IEnumerable list when !isElement =>
            $"[{string.Join(',', list.Cast<object?>().Select(static element => TextOf(element, isElement: true) ?? "null"))}]",
        _ => throw new ArgumentException($"a {value.GetType().Name} cannot be a column's value: use {Supported}"),
    };

    private static object? Parse(string text, Type type, bool rounds)
    {
        if (type == typeof(string)) return text;
        if (type == typeof(bool)) return CellValues.TryBoolean(text, out double flag) ? flag != 0 : null;
        if (type.IsEnum) return Enum.TryParse(type, text, out object? exact) ? exact : ParseLoosely(text, type);
        if (type == typeof(Guid)) return Guid.Parse(text);
        if (type == typeof(DateTime)) return DateTime.Parse(text, Invariant, DateTimeStyles.RoundtripKind);
        if (type == typeof(DateTimeOffset)) return ParseTime(text);
        if (type == typeof(DateOnly)) return DateOnly.FromDateTime(ParseTime(text).DateTime);
        if (type == typeof(TimeSpan)) return ParseDuration(text);
        if (type == typeof(TimeOnly)) return TimeOnly.FromTimeSpan(ParseDuration(text));
        if (type == typeof(BigInteger)) return BigInteger.Parse(text, NumberStyles.Float, Invariant);
        if (type == typeof(Int128)) return Int128.Parse(text, NumberStyles.Float, Invariant);
        if (type == typeof(UInt128)) return UInt128.Parse(text, NumberStyles.Float, Invariant);
        if (type != typeof(decimal) && !IsInteger(type)) return Convert.ChangeType(text, type, Invariant);
        decimal number = decimal.Parse(text, NumberStyles.Float, Invariant);
        return rounds || type == typeof(decimal) || decimal.IsInteger(number) ? Convert.ChangeType(number, type, Invariant) : null;
    }

    private static TimeSpan ParseDuration(string text)
    {
        double seconds = TimeText.TryParse(text, out double spelled) ? spelled : double.Parse(text, Invariant);
        return TimeSpan.FromTicks(checked((long)Math.Round(seconds * TimeSpan.TicksPerSecond)));
    }

    private static DateTimeOffset ParseTime(string text) => DateTimeOffset.Parse(text, Invariant, DateTimeStyles.AssumeUniversal);

    // A model that was trained on a file has that file's spellings, such as "very high" for VeryHigh.
    private static object? ParseLoosely(string text, Type type)
    {
        string[] names = Enum.GetNames(type);
        return new NameLookup(names).IndexOf(text) is >= 0 and var at ? Enum.Parse(type, names[at]) : null;
    }
}
