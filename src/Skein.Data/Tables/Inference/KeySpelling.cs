using System.Globalization;
using System.Text.Json.Serialization;
using System.Text.RegularExpressions;
using Apache.Arrow.Types;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Inference;

/// <summary>The forms in which a key's cell can be written.</summary>
[Flags]
internal enum KeyForms
{
    None = 0,
    Int64 = 1,

    /// <summary>An integer beyond int64.</summary>
    LongInteger = 2,

    /// <summary>Any other number in JSON's syntax.</summary>
    Fraction = 4,

    /// <summary>A number with an exponent, or an infinity.</summary>
    FloatingPoint = 8,

    /// <summary>A number with more digits than a double keeps.</summary>
    BeyondDouble = 16,

    /// <summary>A number such as 1.10 or 1E5, which may be another key than 1.1 or 100000.</summary>
    Respelled = 32,
    Boolean = 64,
    Date = 128,
    ClockTime = 256,
    Instant = 512,
    Other = 1024,

    /// <summary>A number such as 7.0, which may be another key than 7.</summary>
    WholeFraction = 2048,
}

/// <summary>How the cells of a column without a schema are written. It chooses a type that changes no value and merges no keys.</summary>
/// <param name="Forms">The forms that occur.</param>
/// <param name="WholeDigits">The most digits before the point.</param>
/// <param name="Scales">A bit for each number of digits after the point.</param>
internal readonly partial record struct KeySpelling(KeyForms Forms, int WholeDigits = 0, long Scales = 0)
{
    private const KeyForms Integers = KeyForms.Int64 | KeyForms.LongInteger;
    private const KeyForms Traits = KeyForms.BeyondDouble | KeyForms.Respelled | KeyForms.WholeFraction;

    /// <summary>Whether the type is a string, whatever further cells hold.</summary>
    [JsonIgnore]
    public bool NeedsStrings => Forms.HasFlag(KeyForms.Other);

    /// <summary>Returns this spelling with a further cell, which is null if it is missing.</summary>
    /// <param name="text">The cell.</param>
    /// <param name="hasDecimalCommas">Whether the column writes a thousand as 1.000.</param>
    public KeySpelling Add(string? text, bool hasDecimalCommas = false)
    {
        if (text is null || NeedsStrings) return this;
        KeySpelling own = Of(text);
        return Join(hasDecimalCommas && own.Forms.HasFlag(KeyForms.Fraction) ? new(KeyForms.Other) : own);
    }

    public KeySpelling Join(KeySpelling other) => new(Forms | other.Forms, Math.Max(WholeDigits, other.WholeDigits), Scales | other.Scales);

    /// <param name="areValues">Whether the cells are typed values, such as JSON's numbers, whose spelling means nothing.</param>
    public StoredType ChooseType(bool areValues) => (Forms & ~Traits) switch
    {
        KeyForms.None => StoredType.String,
        KeyForms.Int64 => new(ArrowTypeId.Int64),
        KeyForms.Boolean => new(ArrowTypeId.Boolean),
        KeyForms.Date => new(ArrowTypeId.Date32),
        KeyForms.ClockTime or (KeyForms.ClockTime | KeyForms.Date) => new(ArrowTypeId.Timestamp),
        KeyForms.Instant => new(ArrowTypeId.Timestamp, Zone: "UTC"),
        var forms when (forms & ~(Integers | KeyForms.Fraction | KeyForms.FloatingPoint)) == 0 => ChooseNumberType(areValues),
        _ => StoredType.String,
    };

    private static KeySpelling Of(string text)
    {
        if (Number().IsMatch(text)) return OfNumber(text);
        if (text is "inf" or "-inf" or "Inf" or "-Inf" or "Infinity" or "-Infinity") return new(KeyForms.FloatingPoint);
        if (text is "true" or "false" or "True" or "False" or "TRUE" or "FALSE") return new(KeyForms.Boolean);
        if (!IsoDate().IsMatch(text) || double.IsNaN(DateText.Parse(text).DayFirst)) return new(KeyForms.Other);
        if (!text.Contains(':')) return new(KeyForms.Date);
        return new(DateText.OffsetOf(text) is null ? KeyForms.ClockTime : KeyForms.Instant);
    }

    private static KeySpelling OfNumber(string text)
    {
        CultureInfo invariant = CultureInfo.InvariantCulture;
        ReadOnlySpan<char> digits = text.AsSpan().TrimStart('-');
        int point = digits.IndexOf('.');
        if (digits.ContainsAny('e', 'E'))
        {
            // Programs write the exponents of doubles with a sign, unlike the product code 1E5.
            return new(KeyForms.FloatingPoint | (digits.ContainsAny('+', '-') ? KeyForms.None : KeyForms.Respelled));
        }

        if (point < 0)
        {
            KeyForms length = digits.Length > DecimalText.DoubleDigits ? KeyForms.BeyondDouble : KeyForms.None;
            return new((long.TryParse(text, invariant, out _) ? KeyForms.Int64 : KeyForms.LongInteger) | length, digits.Length, Scales: 1);
        }

        int scale = digits.Length - point - 1;
        ReadOnlySpan<char> plain = RecordValues.TrimZeros(digits);
        bool isDouble = plain.TrimStart("0.").Length <= DecimalText.DoubleDigits
            || plain.SequenceEqual(double.Parse(plain, invariant).ToString(invariant));
        KeyForms forms = KeyForms.Fraction | (isDouble ? KeyForms.None : KeyForms.BeyondDouble);
        if (scale > 1 && digits[^1] == '0') forms |= KeyForms.Respelled;
        if (digits.EndsWith(".0")) forms |= KeyForms.WholeFraction;
        return new(forms, point, 1L << Math.Min(scale, StoredType.UsualPrecision + 1));
    }

    [GeneratedRegex(@"^(?!-0\z)-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]{1,2})?\z")]
    private static partial Regex Number();

    [GeneratedRegex(@"^[0-9]{4}-[0-9]{2}-[0-9]{2}([T ][0-9]{2}:[0-9]{2}(:[0-9]{2}(\.[0-9]{1,6}0*)?)?(Z|[-+][0-9]{2}(:?[0-9]{2})?)?)?\z")]
    private static partial Regex IsoDate();

    private StoredType ChooseNumberType(bool areValues)
    {
        bool hasExponents = Forms.HasFlag(KeyForms.FloatingPoint);
        bool mayMergeKeys = Forms.HasFlag(KeyForms.Respelled) && (hasExponents || !long.IsPow2(Scales));
        mayMergeKeys |= Forms.HasFlag(KeyForms.WholeFraction) && (Forms & Integers) != 0;
        if (mayMergeKeys && !areValues) return StoredType.String;
        if (!Forms.HasFlag(KeyForms.BeyondDouble)) return new(ArrowTypeId.Double);
        int scale = (int)long.Log2(Scales);
        bool fitsDecimal = !hasExponents && WholeDigits + scale <= StoredType.UsualPrecision;
        return fitsDecimal ? StoredType.OfDecimal(StoredType.UsualPrecision, scale) : StoredType.String;
    }
}
