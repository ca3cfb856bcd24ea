using static Skein.Workloads.Language.Constraints.Grammar;

namespace Skein.Workloads.Language.Constraints;

/// <summary>The grammars of JSON's whitespace, numbers and strings. The first two are bounded, so no model gets stuck in them.</summary>
internal static class JsonScalars
{
    private const string Decimal = "0123456789", Hexadecimal = "0123456789abcdefABCDEF";
    private const int MaxDigits = 18, MaxIndentation = 24;

    public static Grammar Space(Grammar next) =>
        Either(next, Literal(" ", next), Defer(() => Repeat("\r\n", 1, 2, Repeat(" \t", 0, MaxIndentation, next))));

    public static Grammar Integer(Grammar next) =>
        Repeat("-", 0, 1, Either(Literal("0", next), Between('1', '9', Repeat(Decimal, 0, MaxDigits - 1, next))));

    public static Grammar Number(Grammar next)
    {
        Grammar exponent = Either(next, OneOf("eE", Repeat("+-", 0, 1, Repeat(Decimal, 1, 2, next))));
        return Integer(Either(exponent, Literal(".", Repeat(Decimal, 1, MaxDigits, exponent))));
    }

    /// <summary>A string in a format of JSON Schema, or else with a number of characters.</summary>
    public static Grammar Text(string? format, int min, int? max, Grammar next)
    {
        Grammar closing = Literal("\"", next);
        return Literal("\"", format switch
        {
            "date" => Date(closing),
            "time" => Time(closing),
            "date-time" => Date(Either(closing, Literal("T", Time(Zone(closing))))),
            "uuid" => Hex(8, Literal("-", Hex(4, Literal("-", Hex(4, Literal("-", Hex(4, Literal("-", Hex(12, closing))))))))),
            _ => Characters(min, max, closing),
        });
    }

    /// <summary>A string in the format of a <see cref="TimeSpan"/>.</summary>
    public static Grammar Duration(Grammar next)
    {
        Grammar time = Time(Literal("\"", next));
        Grammar withDays = Repeat(Decimal, 1, 7, Literal(".", time));
        return Literal("\"", Repeat("-", 0, 1, Either(time, withDays)));
    }

    private static Grammar Characters(int min, int? max, Grammar closing)
    {
        if (max <= 0) return closing;
        Grammar? current = null;
        Grammar rest = Defer(() => min <= 0 && max is null ? current! : Characters(min - 1, max - 1, closing));
        current = Either(min <= 0 ? closing : null, Character(rest));
        return current;
    }

    private static Grammar Character(Grammar next)
    {
        Grammar escape = Either(OneOf("\"\\/bfnrt", next), Literal("u", CodePoint(next)));
        Grammar oneMore = Between(0x80, 0xBF, next);
        Grammar twoMore = Between(0x80, 0xBF, oneMore);
        Grammar threeMore = Between(0x80, 0xBF, twoMore);
        return new(value => value switch
        {
            < 0x20 or (byte)'"' => null,
            (byte)'\\' => escape,
            < 0x80 => next,
            < 0xC2 or > 0xF4 => null,
            < 0xE0 => oneMore,
            < 0xF0 => twoMore,
            _ => threeMore,
        });
    }

    // Parsers refuse half of a surrogate pair.
    private static Grammar CodePoint(Grammar next)
    {
        Grammar lowSurrogate = Literal("\\u", OneOf("dD", OneOf("cdefCDEF", Hex(2, next))));
        Grammar afterD = Either(Between('0', '7', Hex(2, next)), OneOf("89abAB", Hex(2, lowSurrogate)));
        return Either(OneOf("0123456789abcefABCEF", Hex(3, next)), OneOf("dD", afterD));
    }

    private static Grammar Date(Grammar next)
    {
        return Field("", 0, 99, Year);

        Grammar Year(int century) => Field("", century == 0 ? 1 : 0, 99, year => Month((100 * century) + year));

        Grammar Month(int year) => Field("-", 1, 12, month => Field("-", 1, DateTime.DaysInMonth(year, month), next));
    }

    private static Grammar Time(Grammar next)
    {
        Grammar fraction = Either(next, Literal(".", Repeat(Decimal, 1, 7, next)));
        return Field("", 0, 23, Field(":", 0, 59, Field(":", 0, 59, fraction)));
    }

    private static Grammar Zone(Grammar next)
    {
        Grammar offset = Either(Field("", 0, 13, Field(":", 0, 59, next)), Literal("14:00", next));
        return Either(next, Literal("Z", next), OneOf("+-", offset));
    }

    private static Grammar Field(string separator, int first, int last, Grammar next) => Field(separator, first, last, _ => next);

    private static Grammar Field(string separator, int first, int last, Func<int, Grammar> createNext)
    {
        IEnumerable<int> values = Enumerable.Range(first, last - first + 1);
        return Literal(separator, Defer(() => Either(values.Select(value => Literal($"{value:00}", createNext(value))))));
    }

    private static Grammar Hex(int digits, Grammar next) => Repeat(Hexadecimal, digits, digits, next);
}
