using Skein.Core.Files;
using Skein.Data.Migrations;
using Skein.Data.Tables;
using Skein.Data.Tables.Notation;
using Skein.Preprocessing.Series;

namespace Skein.Data;

/// <summary>Settings for files that detection cannot decide. The defaults suit nearly all files.</summary>
public sealed record TableOptions
{
    /// <summary>The command-line options that set how a table is read.</summary>
    internal static IReadOnlyList<string> Flags { get; } =
        ["--separator", "--decimal", "--date-order", "--header", "--encoding", "--sheet", "--missing", "--quote", "--escape"];

    /// <summary>
    /// Whether to skip and count rows that have the wrong number of fields, or a requested cell that cannot be read. By default such a
    /// row is an error. A damaged file is always an error.
    /// </summary>
    public bool SkipBadRows { get; init; }

    /// <summary>The field separator of CSV files. Null detects it.</summary>
    public char? Separator { get; init; }

    /// <summary>The ASCII symbol around quoted fields of CSV files, or <c>'\0'</c> if none are quoted. Null detects it.</summary>
    public char? Quote { get; init; }

    /// <summary>
    /// The ASCII symbol before a quote inside a quoted field: a backslash for Spark's files, or the quote itself. Null detects it.
    /// </summary>
    public char? Escape { get; init; }

    /// <summary>The decimal mark of numbers that are stored as text: '.' or ','. Null detects it per column.</summary>
    public char? DecimalMark { get; init; }

    /// <summary>Whether 01/02/2024 is 1 February. Null detects it per column.</summary>
    public bool? DayFirst { get; init; }

    /// <summary>Whether CSV files and worksheets start with column names. Null detects it, and also skips title rows.</summary>
    public bool? HasHeader { get; init; }

    /// <summary>The encoding of text files without a byte order mark, such as <c>windows-1250</c>. Null means UTF-8.</summary>
    public string? Encoding { get; init; }

    /// <summary>The worksheet of a workbook. Null selects the first visible one that holds a table.</summary>
    public string? Sheet { get; init; }

    /// <summary>
    /// Values that are missing in every column and format, such as <c>-999</c>. Numbers and dates match by value. They add to the usual
    /// words such as NA, unless one of them is the empty string.
    /// </summary>
    public IReadOnlyList<string> Missing { get; init; } = [];

    /// <summary>Called on the reading thread after each batch of a pass over the table, with the pass's rows so far. May be null.</summary>
    public Action<long>? Progress { get; init; }

    /// <summary>The file to read in place of the path, which then only names it. It holds a program's rows in memory.</summary>
    internal DataFile? Content { get; init; }

    /// <summary>The columns that a program declares as strings, whose digits are therefore not numbers.</summary>
    internal IReadOnlyList<string> Strings { get; init; } = [];

    /// <summary>The columns in which a program's times of day or durations were written as seconds.</summary>
    internal IReadOnlyList<string> Times { get; init; } = [];

    /// <summary>Whether the strings that a file's schema declares are not read as numbers if that would merge some of them.</summary>
    internal bool KeepsStringsApart { get; init; }

    /// <summary>Whether inference ignores the padding of strings, tells long integers apart, and keeps track of words such as NA.</summary>
    internal bool InfersFormatsAlike { get; init; }

    /// <summary>Whether a key that is stored as times is read with all its digits, which takes memory.</summary>
    internal bool KeepsExactTimes { get; init; }

    /// <summary>Whether batches have their <see cref="Cells.Source"/>, and few long lists. They are then never prefetched.</summary>
    internal bool KeepsSource { get; init; }

    /// <summary>The words such as NA that are values for a federation's schema or a model without <see cref="Trained"/>; or null.</summary>
    internal TableReading? KnownWords { get; init; }

    /// <summary>Whether training matches categories and <see cref="Missing"/> with their padding.</summary>
    internal bool KeepsPadding { get; init; }

    /// <inheritdoc cref="CsvSettings.KeepsUnderline"/>
    internal bool KeepsUnderline { get; init; }

    /// <summary>Whether decimals are rounded to float64 even where they are read as text.</summary>
    internal bool RoundsDecimals { get; init; }

    /// <summary>Whether lists of uint64 are text instead of vectors.</summary>
    internal bool SpellsUnsignedLists { get; init; }

    /// <summary>Whether Delta Lake partition values have their declared types, unless <see cref="Trained"/> decides that.</summary>
    internal bool TypesPartitionValues { get; init; }

    /// <inheritdoc cref="CsvSettings.DropsOpeningQuotes"/>
    internal bool DropsOpeningQuotes { get; init; }

    /// <inheritdoc cref="CsvSettings.SkipsDialectDetection"/>
    internal bool SkipsDialectDetection { get; init; }

    /// <summary>Whether times of day, durations and the <see cref="DateSpellings"/> are words.</summary>
    internal bool SkipsTimeSpellings { get; init; }

    /// <summary>Whether inference finds numbers with a currency or unit. Those of <see cref="Trained"/> are always read.</summary>
    internal bool InfersUnits { get; init; }

    /// <summary>Whether <c>450,-</c> is 450, unless <see cref="Trained"/> decides that. Otherwise it is -450.</summary>
    internal bool ReadsDashedCents { get; init; } = true;

    /// <summary>Whether a file that leaves its notation open follows the others. Otherwise it decides alone.</summary>
    internal bool SettlesNotationPerTable { get; init; } = true;

    /// <summary>Whether serial numbers and codes are recognized under any name, and a name that decides a type gets a note.</summary>
    internal bool InfersKeysFromValues { get; init; }

    /// <summary>
    /// Whether a run that stored no decisions is resumed, whose rows and features must not change. It infers neither thousands nor gap
    /// words, and keeps its classes, its short dates and its initial model's trend.
    /// </summary>
    internal bool KeepsEarlierReadings { get; init; }

    /// <summary>The evidence of the table's other files, or null. A <see cref="Table"/> sets it for its readers.</summary>
    internal TableEvidence? Evidence { get; init; }

    /// <summary>Whether a record's members declare the kinds, so that 60 km/h is a number and 20150102 a date without inference.</summary>
    internal bool ReadsMembers { get; init; }

    /// <summary>Whether these options come from <see cref="IsolateRows"/>.</summary>
    internal bool IsolatesRows { get; private init; }

    /// <summary>How the model that will read the table read its training data. The other options take precedence.</summary>
    internal TableReading? Trained { get; init; }

    /// <summary>The window whose statistics are added as columns; null for that of <see cref="Trained"/>, if any.</summary>
    internal SeriesWindow? Window { get; init; }

    /// <summary>The inputs of an initial model, whose date orders hold wherever a request states none.</summary>
    internal IReadOnlyList<ColumnSpec> InitialInputs { get; init; } = [];

    /// <summary>Whether a row without any value is read, as it must be for one prediction per row.</summary>
    internal bool KeepsEmptyRows { get; init; }

    /// <summary>Whether a second thread may decode the next batch of a Parquet file.</summary>
    internal bool Prefetches { get; init; }

    /// <summary>Whether equal cells may share a string, which is faster for a caller that needs a string for every cell.</summary>
    internal bool SharesStrings { get; init; }

    /// <summary>Whether files are opened on first use, so that <see cref="Table.ShareOf"/> opens only those of its share.</summary>
    internal bool DefersOpening { get; init; }

    /// <summary>The memory for a share's parsed columns in bytes; null for <c>SKEIN_DATA_MEMORY</c> or the default.</summary>
    internal long? KeptBytes { get; init; }

    /// <summary>Whether the file that is being opened is divided among ranks.</summary>
    internal bool IsDivided { get; init; }

    /// <summary><see cref="Missing"/>, and the values that were missing in the training data.</summary>
    internal IEnumerable<string> AllMissing => Missing.Union(Trained?.Missing ?? []);

    /// <summary>Whether inference finds <see cref="ColumnReading.GapWords"/>. Like units, they need a model that records them.</summary>
    internal bool InfersGapWords => InfersUnits && !KeepsEarlierReadings;

    /// <summary>Whether words such as NA are text instead of missing values.</summary>
    internal bool KeepsMissingWords => AllMissing.Contains("");

    /// <summary>Returns these options with the values of <c>--quote</c> and <c>--escape</c>.</summary>
    /// <exception cref="FormatException">A value is invalid.</exception>
    internal TableOptions WithQuoting(string? quote, string? escape)
    {
        TableOptions options = this with
        {
            Quote = quote switch
            {
                null => null,
                "none" => QuoteStyle.NoQuote,
                [var symbol] => symbol,
                _ => throw new FormatException($"--quote must be one character or 'none', but is '{quote}'"),
            },
            Escape = escape switch
            {
                null => null,
                [var symbol] => symbol,
                _ => throw new FormatException($"--escape must be one character, but is '{escape}'"),
            },
        };
        options.CheckQuoting();
        return options;
    }

    /// <exception cref="FormatException"><see cref="Quote"/> or <see cref="Escape"/> is invalid.</exception>
    internal void CheckQuoting()
    {
        if (Quote is { } quote and not QuoteStyle.NoQuote && (!IsSymbol(quote) || quote == '\\'))
        {
            throw new FormatException($"--quote must be 'none' or an ASCII symbol other than a backslash, but is '{quote}'");
        }

        if (Escape is not { } escape) return;
        if (!IsSymbol(escape)) throw new FormatException($"--escape must be an ASCII symbol, such as a backslash, but is '{escape}'");
        if (Quote == QuoteStyle.NoQuote) throw new FormatException("--escape applies inside quotes: remove it, or --quote none");
        if (escape == '"' && Quote is not (null or '"')) throw new FormatException("--escape can be a double quote only if --quote is");

        static bool IsSymbol(char letter) => letter is > ' ' and <= '~' && !char.IsAsciiLetterOrDigit(letter);
    }

    /// <summary>Parses the options as a command line or a job file spells them.</summary>
    /// <exception cref="FormatException">A value is invalid; the message names the option and the valid values.</exception>
    internal static TableOptions Parse(
        string? separator, string? decimalMark, string? dateOrder, string? header, string? encoding, string? sheet, string? missing)
    {
        return new()
        {
            Separator = separator switch
            {
                null => null,
                "tab" or "\\t" or "\t" => '\t',
                [>= ' ' and <= '~' and not '"' and var letter] => letter,
                var other => throw new FormatException($"--separator must be one ASCII character or 'tab', but is '{other}'"),
            },
            DecimalMark = Choose("--decimal", decimalMark, ".", ",") is { } isPoint ? isPoint ? '.' : ',' : null,
            DayFirst = Choose("--date-order", dateOrder, "dmy", "mdy"),
            HasHeader = Choose("--header", header, "true", "false"),
            Encoding = encoding is null ? null : CheckEncoding(encoding),
            Sheet = sheet,
            Missing = missing?.Split(',', StringSplitOptions.TrimEntries) ?? [],
        };

        static bool? Choose(string option, string? text, string first, string second) => text?.ToLowerInvariant() switch
        {
            null => null,
            var value when value == first || value == second => value == first,
            var value => throw new FormatException($"{option} must be '{first}' or '{second}', but is '{value}'"),
        };

        static string CheckEncoding(string name) => TextDecoding.FindEncoding(name) is null
            ? throw new FormatException(TextDecoding.DescribeUnknown(name))
            : name;
    }

    /// <summary>
    /// Returns the options for private data: a row's values depend only on that row, the header and the options. A file that would need
    /// its other rows as evidence is refused.
    /// </summary>
    internal TableOptions IsolateRows() =>
        this with { IsolatesRows = true, HasHeader = HasHeader ?? true, SkipsDialectDetection = true, InfersUnits = false };

    /// <summary>Returns these options with the way in which some rules read cells and infer their types.</summary>
    internal TableOptions Under(DataRuleSet rules) => this with
    {
        KeepsStringsApart = rules.KeepsStringsApart,
        InfersFormatsAlike = rules.ReadsFormatsAlike,
        RoundsDecimals = !rules.ReadsFormatsAlike,
        SpellsUnsignedLists = !rules.ReadsUnsignedVectors,
        TypesPartitionValues = rules.ReadsFormatsAlike,
        KeepsPadding = !rules.ReadsFormatsAlike,
        KeepsUnderline = !rules.ReadsFormatsAlike,
        SkipsTimeSpellings = !rules.ReadsFormatsAlike,
        InfersUnits = rules.InfersUnits,
        ReadsDashedCents = rules.ReadsDashedCents,
        SettlesNotationPerTable = rules.SettlesNotationPerTable,
        InfersKeysFromValues = rules.InfersKeysFromValues,
        KeepsEarlierReadings = rules.IsOlderThanLatest,
    };
}
