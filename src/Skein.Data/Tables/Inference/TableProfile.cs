using Skein.Data.Tables;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Notation;

namespace Skein.Data;

/// <summary>The row count of a table, and the types and statistics of its columns.</summary>
public sealed class TableProfile
{
    private TableProfile(long rows, long skippedRows, ColumnProfile[] columns, Notice[] notices) =>
        (Rows, SkippedRows, Columns, Findings) = (rows, skippedRows, columns, notices);

    /// <summary>The number of rows, without skipped ones.</summary>
    public long Rows { get; }

    /// <summary>The number of rows that <see cref="TableOptions.SkipBadRows"/> skips when all of <see cref="Columns"/> are read.</summary>
    public long SkippedRows { get; }

    /// <summary>The columns in the table's order, without ignored ones.</summary>
    public IReadOnlyList<ColumnProfile> Columns { get; }

    /// <summary>Decisions that the user should be shown, including <see cref="Table.Notices"/>.</summary>
    public IReadOnlyList<string> Notices => Findings.Texts(NoticeLevel.Note);

    internal IReadOnlyList<Notice> Findings { get; }

    /// <summary>Whether the type of each of <see cref="Columns"/> was given instead of inferred.</summary>
    internal bool[] IsOverridden { get; private init; } = [];

    /// <summary>How the table was read, for a model to record. A table that was opened for a model keeps that model's record.</summary>
    internal TableReading Reading { get; private init; } = new();

    /// <summary>
    /// Infers the column types from all rows, with bounded memory. The result does not depend on the file format or on how the rows are
    /// split into files. This reads the table once, or twice if it has bad cells to skip.
    /// </summary>
    /// <param name="table">The table.</param>
    /// <param name="overrides">The types of columns that are not to be inferred.</param>
    /// <param name="ignore">Columns to leave out, which are then not checked either.</param>
    /// <exception cref="InvalidDataException">
    /// A named column is absent, a row is bad, a column of numbers or dates has a few other values, or dates are ambiguous.
    /// </exception>
    public static TableProfile Infer(
        Table table, IReadOnlyDictionary<string, ColumnType>? overrides = null, IEnumerable<string>? ignore = null)
    {
        ArgumentNullException.ThrowIfNull(table);
        return Infer(new TypeSurvey(table), overrides ?? new Dictionary<string, ColumnType>(), ignore ?? []);
    }

    /// <summary>Infers the types from a survey, which reads only the columns that it has not seen. Collective on a share.</summary>
    internal static TableProfile Infer(TypeSurvey survey, IReadOnlyDictionary<string, ColumnType> overrides, IEnumerable<string> ignore)
    {
        Table table = survey.Table;
        var given = new ColumnType?[table.ColumnNames.Count];
        foreach ((string name, ColumnType type) in overrides) given[table.IndexOf(name)] = type;
        int[] indices = [.. Enumerable.Range(0, given.Length).Except(ignore.Select(table.IndexOf))];
        SurveyedColumns all = survey.Read(indices);
        foreach (int column in indices) survey.SettleGapWords(column, given[column]);

        List<Notice> notices = [.. table.GatherFindings()];
        ColumnType[] types = Array.ConvertAll(indices, column => survey.ChooseType(column, given[column], notices));
        SurveyedColumns usable = survey.ExcludeBadRows(all, types);
        NotePlaceholders(table.Options, all, types, given, notices);
        NoteOtherMarks(table.Options, all, types, notices);
        NoteCells(table, usable, types, notices);
        if (table.IgnoresSheet()) notices.Add(NoticeCode.UnusedOption, $"--sheet has no effect on {table.Name}, which is not a workbook");

        ColumnProfile[] columns = usable.Summarize(types);
        notices.AddRange(MissingWordStatistics.Describe(usable.Statistics, columns, table.Options.Trained ?? table.Options.KnownWords));
        string[] times = FindTimes(table, [.. usable.Statistics.Where((_, at) => types[at] == ColumnType.Number)]);
        ColumnReading[] readings =
        [
            .. usable.Statistics.Zip(columns, (column, profile) =>
                ToReading(column, profile, table) with { HasTimes = times.Contains(column.Name) }),
        ];
        return new(usable.Rows, usable.SkippedRows, columns, ColumnNotices.Merge(notices))
        {
            IsOverridden = Array.ConvertAll(indices, column => given[column] is not null || column < table.KnownTypes.Length),
            Reading = table.RecordReading(readings),
        };
    }

    /// <summary>Returns the profile that a run has stored.</summary>
    internal static TableProfile Restore(long rows, IEnumerable<ColumnProfile> columns, TableReading reading) =>
        new(rows, skippedRows: 0, [.. columns], notices: []) { Reading = reading };

    /// <summary>Returns this profile with one column replaced.</summary>
    internal TableProfile With(ColumnProfile column) =>
        new(Rows, SkippedRows, [.. Columns.Select(other => other.Name == column.Name ? column : other)], [.. Findings])
        {
            IsOverridden = IsOverridden,
            Reading = Reading,
        };

    private static ColumnReading ToReading(ColumnStatistics column, ColumnProfile profile, Table table)
    {
        if (profile.Type == ColumnType.Number && table.FindUnit(column.Name) is { } unit)
        {
            return new(column.Name) { Unit = unit, DecimalMark = unit.DecimalMark };
        }

        TableOptions options = table.Options;
        ColumnReading reading = column.Notation.ToReading(profile, options.DecimalMark);
        // A target of yes, no and N/A is inferred as Boolean, but has three classes.
        bool mayBeText = profile.Type == ColumnType.Boolean || profile.Type.ToKind() == ColumnKind.Text;
        if (!mayBeText) return reading with { GapWords = table.FindGapWords(column.Name) };
        // A category lists its values. For a text, only an empty list tells "no such word" from a model that did not record them.
        bool needsList = options.InfersFormatsAlike && profile.Type is ColumnType.Text or ColumnType.Sequence;
        return reading with { Words = column.MissingWords.Values ?? (needsList ? [] : null) };
    }

    // Returns the number columns that are spelled or declared as times. Collective on a share.
    private static string[] FindTimes(Table table, ColumnStatistics[] numbers)
    {
        ColumnStatistics[] candidates = Array.FindAll(numbers, static column => column.InfersTimeSpellings);
        string[] names = Array.ConvertAll(candidates, static column => column.Name);
        StoredType?[] stored = table.HasTypedValues ? DeclaredTypes.Gather(table, names) : new StoredType?[names.Length];
        return [.. candidates.Where(HoldsTimes).Select(static column => column.Name)];

        bool HoldsTimes(ColumnStatistics column, int at) =>
            column.Times.Times > 0 || stored[at]?.IsTime() == true || table.Options.Times.Contains(column.Name);
    }

    // A text file may spell a double with many digits, but a decimal column means them.
    private static void NoteRounding(Table table, ColumnStatistics[] numbers, List<Notice> notices)
    {
        string[] suspects = [.. numbers.Where(static column => column.HasLongNumbers).Select(static column => column.Name)];
        StoredType?[] stored = DeclaredTypes.Gather(table, suspects);
        IEnumerable<string> decimals = suspects.Where((_, at) => stored[at]?.IsDecimal() == true);
        foreach (string name in numbers.Where(static column => column.HasRoundedIntegers).Select(static one => one.Name).Union(decimals))
        {
            notices.Add(NoticeCode.ColumnType,
                $"column '{name}' has numbers of over {DecimalText.DoubleDigits} digits, which a model reads rounded; if they are keys, "
                + $"pass --column {ShellWord.Quote($"{name}:category")} or --ignore {ShellWord.Quote(name)}");
        }
    }

    private static void NotePlaceholders(
        TableOptions options, SurveyedColumns all, ColumnType[] types, ColumnType?[] given, List<Notice> notices)
    {
        List<ColumnStatistics> texts = [];
        foreach ((int index, ColumnStatistics column, ColumnType type) in all.Indices.Zip(all.Statistics, types))
        {
            bool hasNewGaps = column.GapWords is not null && type.ToKind() != ColumnKind.Text && options.Trained is null;
            if (hasNewGaps) notices.Add(Placeholders.NoteGaps(column.Name, column.GapWords!));
            if (column.SoleWord is not { } word) continue;
            if (type.ToKind() == ColumnKind.Text && given[index] is null) texts.Add(column);
            bool costsRows = options.SkipBadRows && type == ColumnType.Number && column.Known - column.Numbers > 1;
            if (costsRows) notices.Add(Placeholders.NoteSkipped(word, options));
        }

        notices.AddRange(Placeholders.Describe(texts, options));
    }

    private static void NoteOtherMarks(TableOptions options, SurveyedColumns all, ColumnType[] types, List<Notice> notices)
    {
        if (options is not { SkipBadRows: true, DecimalMark: null }) return;
        foreach ((ColumnStatistics column, ColumnType type) in all.Statistics.Zip(types))
        {
            if (type == ColumnType.Number && column.OtherNotation > 0) notices.Add(LateMarks.NoteSkipped(column.Name));
        }
    }

    private static void NoteCells(Table table, SurveyedColumns usable, ColumnType[] types, List<Notice> notices)
    {
        NoteRounding(table, [.. usable.Statistics.Where((_, at) => types[at] == ColumnType.Number)], notices);
        foreach ((ColumnStatistics column, ColumnType type) in usable.Statistics.Zip(types))
        {
            string name = $"column '{column.Name}'";
            if (column.Notation.FindProblem(type) is { } problem) notices.Add(NoticeCode.AmbiguousValues, $"{name} {problem}");
            if (column.Times.Describe(column, type) is { } reading) notices.Add(NoticeCode.ColumnType, $"{name} {reading}");
            if (column.Infinite == 0 || type != ColumnType.Number) continue;
            notices.Add(NoticeCode.OutOfRange,
                $"{name} has {Plural.Count(column.Infinite, "infinite value")}, which its statistics leave out");
        }

        long skipped = usable.SkippedRows;
        if (skipped > 0) notices.Add(NoticeCode.BadRows, $"skipped {Plural.Count(skipped, "bad row")} of {table.Name}");
        foreach (string value in table.GatherUnseenMissing())
        {
            notices.Add(NoticeCode.UnmatchedOption, $"no cell of {table.Name} is {CellText.Quote(value)}, which --missing names");
        }
    }
}
