using Skein.Preprocessing.Series;

namespace Skein.Data.Tables.Series;

/// <summary>The rows of one or more tables in memory, each with its series and its time.</summary>
internal sealed class SeriesRows
{
    private readonly List<(int First, RowPlaces Rows)> places = [];
    private readonly TimeColumn? time;

    /// <summary>Reads the tables, one after the other.</summary>
    /// <param name="tables">At least one table.</param>
    /// <param name="group">The columns that name the series, separated by commas; null for one series.</param>
    /// <param name="time">The time column; null takes the position of a row as its time.</param>
    /// <param name="columns">The further columns to keep.</param>
    /// <exception cref="InvalidDataException">A column is absent, a row is bad, or there are no rows.</exception>
    public SeriesRows(IEnumerable<Table> tables, string? group, TimeColumn? time, IReadOnlyList<ColumnSpec> columns)
    {
        this.time = time;
        ColumnSpec[] timeSpecs = time is null ? [] : SpecsOf(time);
        List<Column>[] parts = [.. columns.Select(static List<Column> (spec) =>
            [spec.Kind == ColumnKind.Text ? Column.FromTexts(spec.Name, []) : Column.FromNumbers(spec.Name, [])])];
        Dictionary<string, string> names = [];
        foreach (Table table in tables)
        {
            ColumnSpec[] groups = Array.ConvertAll(table.GetColumns(group), name => SpecOfGroup(name, table));
            ColumnSpec[] specs = [.. columns, .. groups, .. timeSpecs];
            var values = new string?[groups.Length];
            BatchConverter converter = table.ConverterFor(specs);
            FirstOfLastTable = Times.Count;
            foreach (RawBatch raw in table.ReadRaw(converter.Indices))
            {
                bool[]? isBad = table.Options.SkipBadRows ? converter.FindBadRows(raw) : null;
                TableBatch batch = converter.Convert(raw);
                (int first, List<int> kept) = (Times.Count, []);
                for (int stored = 0, row = -1; stored < raw.Count; stored++)
                {
                    if (isBad?[stored] == true) continue;
                    row++;
                    for (int at = 0; at < values.Length; at++) values[at] = batch[columns.Count + at].Texts[row];
                    int empty = Array.IndexOf(values, null);
                    string? name = empty < 0 ? SeriesName.Of(values!) : null;
                    SeriesTime? when = time is null ? new(Count + stored) : TimeOf(batch, row, raw.Columns[^1], stored);
                    if (name is null || when is null)
                    {
                        if (table.Options.SkipBadRows) continue;
                        throw name is null ? Refuse(batch, batch[columns.Count + empty], row) : RefuseTime(batch, row);
                    }

                    Series.Add(names.TryAdd(name, name) ? name : names[name]);
                    Times.Add(when.Value);
                    Positions.Add(Count + stored);
                    kept.Add(row);
                }

                int[] rows = [.. kept];
                places.Add((first, batch.PlacesOf(rows)));
                for (int at = 0; at < parts.Length; at++) parts[at].Add(batch[at].Take(rows));
                (Count, Skipped) = (checked(Count + raw.Count), Skipped + raw.Skipped + raw.Count - rows.Length);
            }

            if (Times.Count == FirstOfLastTable && table.Group.Size == 1)
            {
                throw new InvalidDataException($"{table.Name} has no usable rows");
            }
        }

        Columns = Array.ConvertAll(parts, Column.Concat);
    }

    /// <summary>The name of each row's series; empty if there is one series.</summary>
    public List<string> Series { get; } = [];

    public List<SeriesTime> Times { get; } = [];

    /// <summary>The position of each row among the <see cref="Count"/> stored ones.</summary>
    public List<int> Positions { get; } = [];

    public Column[] Columns { get; }

    /// <summary>The number of stored rows, including those that were skipped for a bad cell.</summary>
    public int Count { get; }

    public int Skipped { get; }

    public int FirstOfLastTable { get; }

    /// <summary>Where the rows are stored, batch by batch.</summary>
    public IEnumerable<RowPlaces> Places => places.Select(static batch => batch.Rows);

    /// <summary>Infers how a column of times is written. Collective on a share.</summary>
    /// <param name="table">The table.</param>
    /// <param name="name">The column.</param>
    /// <param name="types">The types that the user has given.</param>
    /// <param name="notices">Receives what is ambiguous about the column; may be null.</param>
    /// <exception cref="InvalidDataException">The column is absent, or holds no times.</exception>
    public static TimeColumn InferTime(
        Table table, string name, IReadOnlyDictionary<string, ColumnType> types, List<Notice>? notices = null)
    {
        name = table.GetColumn(name);
        IEnumerable<string> cells =
            table.Read(new ColumnSpec(name, ColumnKind.Text)).SelectMany(static batch => batch[0].Texts.ToArray()).OfType<string>();
        string first = table.Group.Run(() => cells.FirstOrDefault()).OfType<string>().FirstOrDefault()
            ?? throw new InvalidDataException($"--time-column '{name}' of {table.Name} is empty");
        // A period keeps its notation, and 2024-50 may be a week.
        if (TimeColumn.OfPeriod(name, first) is { Separator: not "" } period) return period;

        TableProfile profile = TableProfile.Infer(table, types, table.ColumnNames.Except([name]));
        ColumnProfile column = profile.Columns[0];
        Notice[] doubts = [.. profile.Findings.Where(static found => found.Kind == NoticeCode.ColumnType)];
        if (column.Type is ColumnType.DateTime or ColumnType.Number) notices?.AddRange(doubts);
        if (column.Type == ColumnType.DateTime) return new(name, TimeNotation.Date, column.DayFirst);
        if (profile.Reading.Find(name)?.HasTimes == true) return new(name) { HasTimes = true };
        if (column.Min is not null)
        {
            TimeColumn? compact = profile.IsOverridden[0] ? null : (column.Min, column.Max) switch
            {
                ( > 1800_00_00, < 2200_00_00) => new(name, TimeNotation.CompactDate),
                ( > 1800_00, < 2200_00) => new(name, TimeNotation.Month, Separator: ""),
                _ => null,
            };
            return compact is null || table.Group.Run(() => cells.Any(cell => compact.Parse(cell) is null)).Contains(true)
                ? new(name)
                : compact;
        }

        if (first.All(char.IsAsciiDigit)) return new(name);
        throw new InvalidDataException(
            $"--time-column '{name}' of {table.Name} starts with {CellText.Quote(first)}, but it must hold dates, numbers, or periods such "
            + $"as 2024-03, 2024-Q1 and 2024-W05{(doubts is [var doubt, ..] ? $"; {doubt.Text}" : "")}");
    }

    /// <summary>Returns how a column that names the series is read.</summary>
    public static ColumnSpec SpecOfGroup(string name, Table table) =>
        new(name, ColumnKind.Text) { IsKey = true, KeepsMissingWords = !table.Options.SkipBadRows };

    /// <summary>Returns how the columns of a time are read.</summary>
    public static ColumnSpec[] SpecsOf(TimeColumn time) => time.YearColumn is { } year
        ? [new(year, ColumnKind.Text), new(time.Name, ColumnKind.Text)]
        : [new(time.Name, KindOf(time)) { DayFirst = time.DayFirst }];

    /// <summary>Describes where a row is stored.</summary>
    public string Locate(int row)
    {
        (int first, RowPlaces rows) = places.FindLast(place => place.First <= row);
        return rows.Describe(row - first);
    }

    private static ColumnKind KindOf(TimeColumn time) =>
        time.Notation switch { TimeNotation.Number => ColumnKind.Number, TimeNotation.Date => ColumnKind.DateTime, _ => ColumnKind.Text };

    private static InvalidDataException Refuse(TableBatch batch, Column column, int row, string expected = "a valid time")
    {
        string problem = column.Format(row) is { } text ? $"{CellText.Quote(text)} is not {expected}" : "the cell is empty";
        return BatchConverter.BadRow(
            $"{batch.Locate(row)}, column '{column.Name}': the row has no place in a series, because {problem}; correct it");
    }

    // The batch ends with the columns of the time.
    private SeriesTime? TimeOf(TableBatch batch, int row, Cells cells, int stored)
    {
        Column column = batch.Columns[^1];
        if (column.IsMissing(row)) return null;
        if (time!.YearColumn is not null) return time.Parse(time.JoinPeriod(batch.Columns[^2].Texts[row], column.Texts[row]));
        if (column.Kind == ColumnKind.Text) return time.Parse(column.Texts[row]!);

        double number = column.Numbers[row];
        if (column.Kind == ColumnKind.DateTime) return SeriesTime.At(number, cells.OffsetOf(stored));
        return double.IsFinite(number) ? new(number) : null;
    }

    private InvalidDataException RefuseTime(TableBatch batch, int row)
    {
        if (time!.YearColumn is null) return Refuse(batch, batch.Columns[^1], row);
        Column years = batch.Columns[^2];
        if (time.Parse(time.JoinPeriod(years.Texts[row], "1")) is null) return Refuse(batch, years, row, "a year of four digits");
        return Refuse(batch, batch.Columns[^1], row, time.Notation switch
        {
            TimeNotation.Month => "a month from 1 to 12",
            TimeNotation.Quarter => "a quarter from 1 to 4",
            TimeNotation.Week => "an ISO week of its year",
            _ => "a period of its year",
        });
    }
}
