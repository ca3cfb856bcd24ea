using System.CommandLine;
using Skein.Data;

namespace Skein.Cli.Data;

/// <summary>The options of every command that reads a user's table, for the cases that detection cannot decide.</summary>
internal static class TableFlags
{
    private static readonly Option<bool> SkipBadRows =
        NewOption.Flag("--skip-bad-rows", "Skip and count malformed rows instead of stopping");
    private static readonly Option<string?> Separator =
        NewOption.Text("--separator", "CHAR", "CSV field separator, or 'tab' [default: detected]");
    private static readonly Option<string?> Decimal = NewOption.Text("--decimal", "CHAR", "Decimal mark, '.' or ',' [default: detected]");
    private static readonly Option<string?> DateOrder =
        NewOption.Text("--date-order", "dmy|mdy", "Order in 01/02/2024 [default: detected]");
    private static readonly Option<string?> Header =
        NewOption.Text("--header", "true|false", "Whether row 1 names the columns [default: detected]");
    private static readonly Option<string?> Encoding =
        NewOption.Text("--encoding", "NAME", "Text encoding, such as shift_jis [default: detected]");
    private static readonly Option<string?> Sheet =
        NewOption.Text("--sheet", "NAME", "Worksheet of an xlsx file [default: the first table]");

    public static IReadOnlyList<Option> All { get; } = [SkipBadRows, Separator, Decimal, DateOrder, Header, Encoding, Sheet];

    /// <exception cref="UsageException">An option has an invalid value.</exception>
    public static TableOptions Read(ParseResult parsed) => new()
    {
        SkipBadRows = parsed.GetValue(SkipBadRows),
        Separator = parsed.GetValue(Separator) switch
        {
            null => null,
            "tab" or "\\t" or "\t" => '\t',
            [>= ' ' and <= '~' and not '"' and var separator] => separator,
            var other => throw new UsageException($"--separator must be one ASCII character or 'tab', but is '{other}'"),
        },
        DecimalMark = Choose(parsed, Decimal, ".", ",") is { } isPoint ? isPoint ? '.' : ',' : null,
        DayFirst = Choose(parsed, DateOrder, "dmy", "mdy"),
        HasHeader = Choose(parsed, Header, "true", "false"),
        Encoding = parsed.GetValue(Encoding),
        Sheet = parsed.GetValue(Sheet),
    };

    private static bool? Choose(ParseResult parsed, Option<string?> option, string first, string second) => parsed.GetValue(option) switch
    {
        null => null,
        var value when value == first || value == second => value == first,
        var value => throw new UsageException($"{option.Name} must be '{first}' or '{second}', but is '{value}'"),
    };
}
