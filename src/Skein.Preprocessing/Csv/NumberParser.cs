using System.Buffers;
using csFastFloat;

namespace Skein.Preprocessing.Csv;

/// <summary>
/// Parses the numbers of one column of one file. The first number with a mark fixes the column's decimal mark, unless a sample already
/// has; a later number in the other notation is refused, since 1.234 and 1,234 can be read in both.
/// </summary>
/// <param name="mark">The decimal mark, or 0 if it is not known yet.</param>
/// <param name="fallback">The decimal mark to assume if the first such number is like 1,234, or 0 to refuse that number.</param>
internal sealed class NumberParser(char mark = '\0', char fallback = '.')
{
    private const int LongestFormatted = 48;
    private const string Signs = "$€£¥₹%", Decoration = " \t\u00A0\u202F" + Signs, Dashes = "-\u2013\u2014\u2212\uFF0D";
    private static readonly SearchValues<char> AnySign = SearchValues.Create(Signs + "\uFF04\uFF05");

    // Most words, identifiers and times have one of these, but no exponent or spelling of infinity does.
    private static readonly SearchValues<char> NotInNumbers = SearchValues.Create("abcdghjklmopqrsuvwxzABCDGHJKLMOPQRSTUVWXYZ:/_");

    /// <summary>The decimal mark, or 0 while it is unknown.</summary>
    internal char Mark => mark;

    /// <summary>Whether any cell so far had a currency or percent sign.</summary>
    internal bool HasSeenSign { get; private set; }

    /// <summary>Takes the mark that the first number with one suggests, or 0, and whether both fit. Returns the column's mark.</summary>
    private Func<char, bool, char>? Settle { get; init; }

    /// <summary>If set, <c>450,-</c> is negative, and this is called for each such number.</summary>
    private Action? OnDashAsMinus { get; init; }

    /// <summary>Whether 1,234 is refused, because the decimal point is only assumed.</summary>
    private bool RefusesCommas { get; init; }

    /// <summary>Creates each column's parser from sample cells. In CSV, a column without evidence follows the others.</summary>
    public static NumberParser[] Detect(int columns, int rows, Func<int, int, ReadOnlySpan<char>> cell, char? separator, char? decimalMark)
    {
        var marks = new char[columns];
        for (int column = 0; column < columns && decimalMark is null; column++)
        {
            for (int row = 0; row < rows && marks[column] == 0; row++)
            {
                ReadOnlySpan<char> text = cell(row, column);
                if (!text.ContainsAny('.', ',') || CellText.IsMissingNumber(text)) continue;
                bool point = TryParse(text, '.', out _), comma = TryParse(text, ',', out _);
                if (!point && !comma) break;
                if (point != comma) marks[column] = point ? '.' : ',';
            }
        }

        char shared = decimalMark ?? (separator is null ? '\0' : marks.Contains('.') ? '.' : marks.Contains(',') ? ',' : '\0');
        return [.. marks.Select(own => new NumberParser(own == 0 ? shared : own, separator switch { ';' => ',', ',' => '.', _ => '\0' }))];
    }

    /// <summary>Whether a cell is a number with either decimal mark.</summary>
    public static bool IsNumber(ReadOnlySpan<char> cell) => TryParse(cell, '.', out _) || TryParse(cell, ',', out _);

    /// <summary>Parses a number, which may have thousands separators, a currency or percent sign, or an accountant's minus.</summary>
    public bool TryParse(ReadOnlySpan<char> cell, out double value)
    {
        if (mark != 0 && TryParsePlain(cell, mark, out value)) return true;
        if (!HasSeenSign && cell.Length <= LongestFormatted && cell.ContainsAny(AnySign)) HasSeenSign = true;
        if (!HasDashedCents(cell)) return TryParseAsWritten(cell, out value);
        if (OnDashAsMinus is null) return TryParseAsWritten(cell.TrimEnd(Decoration).TrimEnd(Dashes), out value);
        bool isNumber = TryParseAsWritten(cell, out value);
        if (isNumber) OnDashAsMinus();
        return isNumber;
    }

    /// <summary>Returns a parser that learns nothing from its cells. Without a mark, it takes a point and refuses any comma.</summary>
    internal static NumberParser CreateFixed(char? decimalMark) => new(decimalMark ?? '.') { RefusesCommas = decimalMark is null };

    /// <summary>Returns whether a dash stands for the cents of a price, as in <c>450,-</c>.</summary>
    internal static bool HasDashedCents(ReadOnlySpan<char> cell)
    {
        if (cell is [] or [.., >= '0' and <= '9']) return false;
        ReadOnlySpan<char> bare = cell.TrimEnd(Decoration), undashed = bare.TrimEnd(Dashes);
        return undashed.Length < bare.Length && undashed is [.., >= '0' and <= '9', '.' or ','];
    }

    private bool TryParseAsWritten(ReadOnlySpan<char> cell, out double value)
    {
        value = 0;
        if (RefusesCommas && cell.Contains(',')) return false;
        if (mark != 0) return TryParse(cell, mark, out value);
        if (!cell.ContainsAny('.', ',')) return TryParse(cell, '.', out value);
        bool point = TryParse(cell, '.', out _), comma = TryParse(cell, ',', out _);
        char own = point && comma && cell.Contains(',') ? fallback : point ? '.' : comma ? ',' : '\0';
        if (point || comma) mark = Settle?.Invoke(own, point && comma) ?? own;
        return mark != 0 && TryParse(cell, mark, out value);
    }

    /// <summary>Returns a parser in the same state, which leaves an unknown mark to <see cref="Settle"/> if that is given.</summary>
    internal NumberParser Copy(Func<char, bool, char>? settle = null, Action? onDashAsMinus = null) =>
        new(mark, fallback) { Settle = settle, OnDashAsMinus = onDashAsMinus ?? OnDashAsMinus };

    /// <summary>Returns the currency or percent sign of a number, or 0 if it has none.</summary>
    internal static char SignOf(ReadOnlySpan<char> cell) => cell.IndexOfAny(AnySign) is >= 0 and var at ? CellText.Narrow(cell[at]) : '\0';

    /// <summary>
    /// Returns the parser for a column that a model was trained on: the column's own numbers decide the decimal mark, and otherwise the
    /// training data does.
    /// </summary>
    /// <param name="trained">The column's mark in the training data.</param>
    /// <param name="rows">The number of sample cells.</param>
    /// <param name="cell">Returns a sample cell.</param>
    /// <param name="others">The mark of the file's other columns, or 0.</param>
    /// <param name="place">The file and column, for the error.</param>
    /// <exception cref="InvalidDataException">A cell has two readings, and the other columns use another mark.</exception>
    internal static NumberParser Following(char trained, int rows, Func<int, ReadOnlySpan<char>> cell, char others, string place)
    {
        if (Detect(1, rows, (row, _) => cell(row), null, null)[0] is { Mark: not '\0' } own) return own;
        if (others == 0 || others == trained) return new(trained);
        for (int row = 0; row < rows; row++)
        {
            if (!cell(row).ContainsAny('.', ',') || !IsNumber(cell(row))) continue;
            throw new InvalidDataException(
                $"{place}: {CellText.Quote(cell(row))} is ambiguous, since the decimal mark is '{others}' in this file's other columns, "
                + $"but was '{trained}' in the training data; pass --decimal with this file's mark");
        }

        return new(others);
    }

    internal static bool TryParsePlain(ReadOnlySpan<char> cell, char point, out double value)
    {
        value = 0;
        long digits = 0;
        if (cell.IsEmpty) return false;
        // Signs vary at random, so they are handled without branches.
        int isNegative = cell[0] == '-' ? 1 : 0, at = isNegative | (cell[0] == '+' ? 1 : 0), start = at;
        for (uint digit; (uint)at < (uint)cell.Length && (digit = (uint)(cell[at] - '0')) <= 9; at++) digits = (digits * 10) + digit;
        int whole = at - start, count = whole;
        if ((uint)at < (uint)cell.Length && cell[at] == point)
        {
            start = ++at;
            for (uint digit; (uint)at < (uint)cell.Length && (digit = (uint)(cell[at] - '0')) <= 9; at++) digits = (digits * 10) + digit;
            count += at - start;
        }

        if (count == 0) return false;
        if (at < cell.Length)
        {
            ReadOnlySpan<char> exponent = cell[(at + (cell[at..] is [_, '-' or '+', ..] ? 2 : 1))..];
            if (cell[at] is not ('e' or 'E') || exponent.Length is 0 or > 3 || exponent.ContainsAnyExceptInRange('0', '9')) return false;
        }
        else if (count <= 15)
        {
            // Both operands are exact, so the quotient is correctly rounded.
            value = digits / ShortDecimal.Powers[count - whole] * (1 - (2 * isNegative));
            return true;
        }

        return count <= 19
            ? FastDoubleParser.TryParseDouble(cell, out value, NumberStyles.Float, point)
            : double.TryParse(cell.ToString().Replace(point, '.'), NumberStyles.Float, CultureInfo.InvariantCulture, out value);
    }

    private static bool TryParse(ReadOnlySpan<char> cell, char point, out double value) =>
        TryParsePlain(cell, point, out value)
        || (cell.Length is > 0 and <= LongestFormatted && !cell.ContainsAny(NotInNumbers) && TryParseFormatted(cell, point, out value));

    private static bool TryParseFormatted(ReadOnlySpan<char> cell, char point, out double value)
    {
        Span<char> text = stackalloc char[cell.Length];
        for (int at = 0; at < cell.Length; at++) text[at] = CellText.Narrow(cell[at]);
        text = text.Trim(Decoration);
        int sign = text is ['(', .., ')'] or ['-', ..] or [.., '-'] ? -1 : 1;
        text = (text switch { ['(', .., ')'] => text[1..^1], ['-' or '+', ..] => text[1..], [.., '-'] => text[..^1], _ => text })
            .Trim(Decoration);
        value = sign * double.PositiveInfinity;
        if (text is "inf" or "Inf" or "INF" or "Infinity" or "infinity") return true;
        if (text is not [(>= '0' and <= '9') or '.' or ',', ..]) return false;
        int kept = 0, group = 0, end = text.IndexOf(point) is >= 0 and var found ? found : text.Length;
        bool isGrouped = false;
        for (int at = 0; at < text.Length; at++)
        {
            if (at < end && text[at] is '.' or ',' or ' ' or '\u00A0' or '\u202F' or '\'' or '\u2019')
            {
                // Groups have three digits, except the first, and India's groups of two.
                if (isGrouped ? group != 3 && (group != 2 || text[at] != ',') : group is 0 or > 3 || text[0] == '0') return false;
                (isGrouped, group) = (true, 0);
                continue;
            }

            if (at < end) group++;
            text[kept++] = text[at];
        }

        bool isNumber = (!isGrouped || group == 3) && TryParsePlain(text[..kept], point, out value);
        value *= sign;
        return isNumber;
    }
}
