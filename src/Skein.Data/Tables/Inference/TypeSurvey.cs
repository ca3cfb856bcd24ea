using Skein.Data.Tables.Shares;

namespace Skein.Data.Tables.Inference;

/// <summary>
/// The statistics from which the types of a table's columns are inferred. It scans a column once, however often its type is asked for. On
/// a share, its methods are collective and describe the whole table. Not thread-safe.
/// </summary>
/// <param name="table">The table.</param>
/// <param name="infersTimeSpellings">The rule of a plan, which a program's table does not know; null follows the table's options.</param>
internal sealed class TypeSurvey(Table table, bool? infersTimeSpellings = null)
{
    // Up to so many whole numbers beside a word may be classes.
    private const int MaxClassCodes = 100;

    private readonly Dictionary<int, ColumnStatistics> scanned = [];
    private readonly Dictionary<(int, ColumnType?), Lazy<ColumnProfile>> inferred = [];
    private SurveyedColumns? lastScan;
    private int[] expected = [];

    public Table Table => table;

    /// <summary>The column to predict, as the table spells it; or null.</summary>
    public string? Target { get; set; }

    /// <summary>Whether the user has asked for a regression, so that no other type can be advised for the target.</summary>
    public bool IsRegression { get; set; }

    /// <summary>Returns whether a column that has been read has no cell that is bad as a number.</summary>
    public bool HasOnlyNumbers(string column) => scanned[table.IndexOf(column)].Fits(ColumnType.Number);

    /// <summary>Adds columns to the next scan, so that asking for them later takes no pass. They need not be readable.</summary>
    public void Expect(IEnumerable<string> columns) => expected = [.. columns.Select(table.IndexOf)];

    /// <summary>Infers one column, without notices.</summary>
    /// <param name="name">The column.</param>
    /// <param name="given">Its type, or null to choose one.</param>
    /// <exception cref="InvalidDataException">The column is absent, or has a bad cell.</exception>
    public ColumnProfile InferColumn(string name, ColumnType? given = null)
    {
        int column = table.IndexOf(name);
        // Lazy also remembers the error of a bad column.
        inferred.TryAdd((column, given), new(Infer));
        return inferred[(column, given)].Value;

        ColumnProfile Infer()
        {
            SurveyedColumns all = Read([column]);
            ColumnType[] types = [ChooseType(column, given, notices: [])];
            return ExcludeBadRows(all, types).Summarize(types)[0];
        }
    }

    /// <summary>Returns the statistics of columns over all rows.</summary>
    /// <exception cref="InvalidDataException">A row or one of the columns cannot be read.</exception>
    public SurveyedColumns Read(int[] columns)
    {
        int[] unknown = [.. columns.Except(scanned.Keys)];
        if (lastScan is null || unknown.Length > 0)
        {
            lastScan = ScanWithExpected(unknown);
            foreach ((int column, ColumnStatistics statistics) in lastScan.Indices.Zip(lastScan.Statistics))
            {
                scanned[column] = statistics;
                table.DateOrders.Settle(column, statistics.FirstDateOrder);
            }
        }

        return lastScan with { Indices = columns, Statistics = Array.ConvertAll(columns, column => scanned[column]) };
    }

    /// <summary>Finds the words that mark gaps in an input that has been read. From now on, they are missing values.</summary>
    public void SettleGapWords(int column, ColumnType? given)
    {
        ColumnStatistics statistics = scanned[column];
        bool isOpen = table.Options.InfersGapWords && table.Options.Trained?.Find(statistics.Name) is null && statistics.Name != Target;
        if (!isOpen || given is not (null or ColumnType.Number or ColumnType.DateTime)) return;
        if (TypeRules.FindGapWords(statistics, usesName: given is null) is not { } words) return;
        table.SettleGapWords(statistics.Name, words);
        statistics.CountAsGaps(words);
    }

    /// <summary>Chooses the type of a column that has been read, unless it is given. Times without a date are always numbers.</summary>
    public ColumnType ChooseType(int column, ColumnType? given, List<Notice> notices)
    {
        if (FindUnitRules(scanned[column]) is not { } units) return ChooseWithoutUnits(column, given, notices);
        List<Notice> ofText = [];
        ColumnType type = given is null && units.IsNumber ? ColumnType.Number : ChooseWithoutUnits(column, given, ofText);
        if (type == ColumnType.Number)
        {
            string name = scanned[column].Name;
            table.SettleUnit(name, units.ToUnit(name == Target));
            notices.Add(NoticeCode.ColumnType, units.DescribeNumbers(name == Target));
        }
        else if (given is null && units.DescribeDoubt(type) is { } doubt) notices.Add(NoticeCode.ColumnType, doubt);
        else notices.AddRange(ofText);
        return type;
    }

    private UnitRules? FindUnitRules(ColumnStatistics column) =>
        column.GapWords is null && table.Options.Trained?.Find(column.Name) is null
            ? UnitRules.For(column, table.Options.DecimalMark)
            : null;

    // A target has no gaps, so reading it as numbers then reports, or skips, the rows with the word.
    private bool IsTargetOfAmounts(ColumnStatistics column) => column.Name == Target && !column.KeepsEarlierReadings
        && (column.HasFractions || (column.Numbers > 0 && column.Distinct > MaxClassCodes))
        && TypeRules.FindGapWords(column, usesName: true) is not null;

    private ColumnType ChooseWithoutUnits(int column, ColumnType? given, List<Notice> notices)
    {
        ColumnStatistics statistics = scanned[column];
        if (given == ColumnType.DateTime && statistics.Dates == 0 && statistics.Times.HasTimesWithoutDate) return ColumnType.Number;
        if (given is { } type) return type;
        if (table.Options.Trained?.Find(statistics.Name)?.Unit is not null) return ColumnType.Number;
        if (column < table.KnownTypes.Length) return table.KnownTypes[column];
        if (statistics.Name == table.IndexColumn) return TypeRules.ChooseForIndex(statistics, notices);
        if (IsTargetOfAmounts(statistics)) return ColumnType.Number;

        ColumnType chosen = ApplyRules(column, usesName: true, notices);
        ColumnType ofValues = statistics.InfersKeysFromValues ? ApplyRules(column, usesName: false, notices: []) : chosen;
        if (ofValues == chosen) return chosen;
        notices.Add(NoticeCode.ColumnType,
            $"column '{statistics.Name}' is read as {chosen.ToName()} because of its name; otherwise pass --column "
            + ShellWord.Quote($"{statistics.Name}:{ofValues.ToName()}"));
        return chosen;
    }

    private ColumnType ApplyRules(int column, bool usesName, List<Notice> notices)
    {
        ColumnStatistics statistics = scanned[column];
        if (table.IsProgramString(statistics.Name)) return TypeRules.ChooseForString(statistics, usesName, notices);
        if (table.IsLakeString(column) && HasOnlyAmbiguousDates(statistics)) return TypeRules.ChooseForAmbiguousDates(statistics, notices);
        if (statistics.NumberSpellings is null) return TypeRules.Choose(statistics, usesName, notices);
        return TypeRules.ChooseForStoredString(statistics, usesName, table.Options.SkipBadRows, notices);
    }

    /// <summary>Returns the statistics of the rows whose cells all fit the types. That takes another scan if some may not.</summary>
    /// <exception cref="InvalidDataException">A cell does not fit, and bad rows are not to be skipped.</exception>
    public SurveyedColumns ExcludeBadRows(SurveyedColumns all, ColumnType[] types)
    {
        bool hasDoubtfulCells = all.Statistics.Where((column, at) => !column.Fits(types[at])).Any();
        if (!hasDoubtfulCells) return all;
        ColumnSpec[] specs = Array.ConvertAll(all.Summarize(types), static column => column.ToSpec());
        BatchConverter converter = table.ConverterFor(specs);
        converter.RegressionTarget = IsRegression ? Target : null;
        return Scan(all.Indices, converter);
    }

    private bool HasOnlyAmbiguousDates(ColumnStatistics column) => table.Options.DayFirst is null
        && column.Dates == column.Known && column.FirstDateOrder is null && !column.Fits(ColumnType.DateTime);

    private SurveyedColumns ScanWithExpected(int[] needed)
    {
        int[] optional = [.. expected.Except(needed).Except(scanned.Keys)];
        expected = [];
        try
        {
            return Scan([.. needed, .. optional], converter: null);
        }
        catch (InvalidDataException) when (optional.Length > 0)
        {
            // A column may have been ignored because it cannot be read.
            return Scan(needed, converter: null);
        }
    }

    private SurveyedColumns Scan(int[] columns, BatchConverter? converter)
    {
        var count = new RowCount();
        ColumnStatistics[] statistics = Array.ConvertAll(columns, CreateStatistics);
        CellPacker? packer = table.ColumnNames.Count <= CellPacker.MaxColumns ? new() : null;
        RowPass.Read(table, columns, Add);
        foreach (ColumnStatistics column in statistics) column.Finish();

        IMergeable[] merged = RowPass.Merge<IMergeable>(
            table, [count, .. statistics], () => [new RowCount(), .. columns.Select(CreateStatistics)]);
        var total = (RowCount)merged[0];
        ColumnStatistics[] whole = [.. merged.OfType<ColumnStatistics>()];
        foreach (ColumnStatistics column in whole) column.CountAsGaps(table.FindGapWords(column.Name));
        return new(columns, whole, total.Usable, total.Skipped);

        void Add(RawBatch batch)
        {
            bool[]? isBad = null;
            Cells[] all = converter?.Check(batch, out isBad) ?? batch.Columns;
            foreach ((ColumnStatistics column, Cells cells) in statistics.Zip(all))
            {
                column.Add(packer?.Pack(cells, batch.Count) ?? cells, batch, isBad);
            }

            int bad = isBad.AsSpan().Count(true);
            count.Add(batch.Count - bad, batch.Skipped + bad);
        }
    }

    private ColumnStatistics CreateStatistics(int column) => new(
        table.ColumnNames[column], table.ColumnNames.Count, table.Options.DayFirst,
        isString: table.Options.KeepsStringsApart && table.IsDeclaredAsText(column))
    {
        Units = table.Options.InfersUnits ? new() : null,
        InfersKeysFromValues = table.Options.InfersKeysFromValues,
        KeepsEarlierReadings = table.Options.KeepsEarlierReadings,
        InfersFormatsAlike = table.Options.InfersFormatsAlike,
        InfersTimeSpellings = infersTimeSpellings ?? !table.Options.SkipsTimeSpellings,
    };
}

/// <summary>The statistics of some columns, with the number of rows that they cover and the number that were skipped.</summary>
internal sealed record SurveyedColumns(int[] Indices, ColumnStatistics[] Statistics, long Rows, long SkippedRows)
{
    public ColumnProfile[] Summarize(ColumnType[] types) => [.. Statistics.Select((column, at) => column.Summarize(types[at]))];
}
