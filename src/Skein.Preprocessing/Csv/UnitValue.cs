using System.Buffers;
using System.Text.RegularExpressions;

namespace Skein.Preprocessing.Csv;

/// <summary>The parts of a cell that holds one number with a currency or unit, such as <c>R$ 462,50</c> or <c>85.20 m2</c>.</summary>
internal readonly ref partial struct UnitValue
{
    private const int LongestCell = 48, LongestUnit = 16;

    private static readonly SearchValues<char> InNumbers = SearchValues.Create("0123456789.,'\u2019 \u00A0\u202F-\u2013");
    private static readonly NumberParser Point = new('.'), Comma = new(',');

    public ReadOnlySpan<char> Number { get; private init; }

    /// <summary>Whether the unit follows the digits without a space, as the letter of a code would.</summary>
    public bool IsAttached { get; private init; }

    /// <summary>The text around the number, so that <c>EUR 12</c> and <c>12 EUR</c> have the same unit.</summary>
    public string Unit => string.Concat(Prefix, Gap, Suffix);

    /// <summary>Whether the number has two readings, as 1.250 has.</summary>
    public bool FitsBothMarks => Number.ContainsAny('.', ',') && TryParse('.', out _) && TryParse(',', out _);

    private ReadOnlySpan<char> Prefix { get; init; }

    private ReadOnlySpan<char> Suffix { get; init; }

    private string Gap => Prefix.IsEmpty || Suffix.IsEmpty ? "" : " ";

    private bool IsNegated { get; init; }

    public static bool IsCurrency(ReadOnlySpan<char> unit) => Currency().IsMatch(unit);

    /// <summary>Compares two units as <see cref="IsIn"/> does.</summary>
    public static bool AreSame(string unit, string other) => new UnitValue { Suffix = unit }.IsIn(other);

    /// <summary>Splits a cell. Returns false for a plain number, and for codes such as <c>A12</c> and <c>Room 12</c>.</summary>
    public static bool TrySplit(ReadOnlySpan<char> cell, out UnitValue quantity)
    {
        quantity = default;
        cell = cell.Trim();
        bool isInParentheses = cell is ['(', .., ')'];
        if (isInParentheses) cell = cell[1..^1];
        int start = cell.Length > LongestCell ? -1 : cell.IndexOfAnyInRange('0', '9');
        if (start < 0) return false;
        int length = cell[start..].IndexOfAnyExcept(InNumbers);
        int end = length < 0 ? cell.Length : start + length;
        // The point of "Rs.500" belongs to the currency, and that of ".5 kg" to the number.
        if (cell[..start] is ['.'] or [.., ' ' or '-' or '$', '.']) start--;
        if (cell[..start] is [.., '-' or '+' or '\u2212']) start--;

        ReadOnlySpan<char> prefix = cell[..start].TrimEnd(), suffix = cell[end..];
        bool hasMinus = prefix is ['-' or '\u2212', _, ..];
        if (hasMinus) prefix = prefix[1..].TrimStart();
        bool isHyphenated = !suffix.IsEmpty && cell[..end] is [.., >= '0' and <= '9', '-'];
        if (!IsUnit(prefix) || !IsUnit(suffix) || isHyphenated) return false;
        bool needsCurrency = suffix.IsEmpty || (start > 0 && char.IsAsciiLetter(cell[start - 1]));
        if (needsCurrency && !IsCurrency(prefix)) return false;
        // Parentheses are a minus only in accounting.
        if (isInParentheses && (cell.ContainsAny('-', '\u2212') || !IsCurrency(prefix.IsEmpty ? suffix : prefix))) return false;

        quantity = new()
        {
            Prefix = prefix,
            Number = cell[start..end].TrimEnd(),
            Suffix = suffix,
            IsAttached = prefix.IsEmpty && char.IsAsciiDigit(cell[end - 1]),
            IsNegated = hasMinus || isInParentheses,
        };
        return true;
    }

    /// <summary>Compares the <see cref="Unit"/> without allocating. Letter case counts only where it may change the size.</summary>
    public bool IsIn(ReadOnlySpan<char> unit)
    {
        if (unit.Length != Prefix.Length + Gap.Length + Suffix.Length) return false;
        if (unit.StartsWith(Prefix) && unit.EndsWith(Suffix)) return true;
        return unit.StartsWith(Prefix, StringComparison.OrdinalIgnoreCase) && unit.EndsWith(Suffix, StringComparison.OrdinalIgnoreCase)
            && !SizedByCase().IsMatch(unit);
    }

    public bool TryParse(char decimalMark, out double value)
    {
        bool isNumber = (decimalMark == ',' ? Comma : Point).TryParse(Number, out value);
        if (IsNegated) value = -value;
        return isNumber;
    }

    // The only digits are powers, as in m2, and the hundred of l/100 km.
    private static bool IsUnit(ReadOnlySpan<char> text)
    {
        if (text.Length > LongestUnit) return false;
        for (int at = 0; at < text.Length; at++)
        {
            bool isPower = text[..(at + 1)] is [.., 'm' or 'M' or 't' or 'м', '2' or '3'];
            if (text[at..].StartsWith("/100", StringComparison.Ordinal)) at += 3;
            else if (!isPower && !IsUnitSymbol(text[at])) return false;
        }

        return true;
    }

    private static bool IsUnitSymbol(char symbol) => char.IsLetter(symbol) || symbol is '/' or '.' or '%' or '"' or '·'
        || char.GetUnicodeCategory(symbol) is UnicodeCategory.CurrencySymbol or UnicodeCategory.OtherSymbol or UnicodeCategory.OtherNumber
            or UnicodeCategory.SpaceSeparator or UnicodeCategory.NonSpacingMark or UnicodeCategory.SpacingCombiningMark;

    // Milli and mega, as in mW and MW; bits and bytes, as in Gb and GB.
    [GeneratedRegex(@"\b(?:[mм]\p{L}{0,3}|[kgt]?i?b(?:ps)?)\b", RegexOptions.IgnoreCase | RegexOptions.CultureInvariant)]
    private static partial Regex SizedByCase();

    [GeneratedRegex(
        @"^(?:[A-Z]{0,3} ?\p{Sc}|USD|EUR|GBP|JPY|CHF|CAD|AUD|NZD|CNY|RMB|HKD|SGD|INR|KRW|BRL|MXN|SEK|NOK|DKK|PLN|CZK|HUF|RUB|TRY|ZAR|AED"
        + @"|SAR|EGP|PKR|IDR|MYR|THB|VND|NGN|KES|ARS|CLP|COP|RON|UAH|(?:[Kk]r|Rs|Rp|Fr|S/)\.?|zł|Kč)$")]
    private static partial Regex Currency();
}
