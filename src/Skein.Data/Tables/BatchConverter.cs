using System.Globalization;
using System.Runtime.InteropServices;
using Skein.Data.Tables.Notation;

namespace Skein.Data.Tables;

/// <summary>Converts stored cells to the requested kinds, by the same rules for every format.</summary>
/// <remarks>
/// Binary values that are not UTF-8 become hexadecimal text, and Parquet's time types become seconds. A column that is empty in one of a
/// table's files may have any declared type there. Declared strings can be read as numbers or dates, unless two different strings, such as
/// 1.1 and 1.10, would become the same number. JSON values may be nested 32 levels deep. In new data for a model, a unit is optional, and a
/// different unit is refused unless the training column mixed units. A federation reads <c>450,-</c> as 450 under all data rules.
/// </remarks>
internal sealed class BatchConverter(
    ColumnSpec[] specs, int[] indices, TableOptions options, DateOrders dateOrders, TimeColumns timeColumns, FirstValues firstValues,
    Func<string, ColumnUnit?> findUnit, Func<string, IReadOnlyList<string>?> findGapWords, Action<Notice> notify)
{
    // Leaves room for the products with losses in float32.
    private const double LargestWeight = 1e30;

    // Excel keeps 15 digits, and a double hardly more.
    private const double SmallestRoundedKey = 1e15;

    private readonly ColumnReading?[] trained = Array.ConvertAll(specs, spec => options.Trained?.Find(spec.Name));
    private readonly ColumnUnit?[] units =
        Array.ConvertAll(specs, spec => spec.Kind is ColumnKind.Number or ColumnKind.WholeNumber ? findUnit(spec.Name) : null);

    private readonly IReadOnlyList<string>?[] gapWords = Array.ConvertAll(specs, spec => findGapWords(spec.Name));
    private readonly bool[] isNoted = new bool[specs.Length], hasNotedWord = new bool[specs.Length];
    private RecentStrings? recent;

    public int[] Indices => indices;

    public bool SkipsBadRows => options.SkipBadRows;

    /// <summary>The column whose type the task decides, so that an error must not advise <c>--column</c>; or null.</summary>
    public string? RegressionTarget { get; set; }

    public static InvalidDataException BadRow(string problem) => new($"{problem}, or skip such rows (--skip-bad-rows)");

    public TableBatch Convert(RawBatch batch)
    {
        Column[] columns = Convert(batch, out bool[]? isBad);
        string? word = columns is [.., { Kind: ColumnKind.Text } last] ? FindMissingWord(last, batch.Columns[^1]) : null;
        if (isBad is null) return new(columns, batch.Count, batch.Places, batch.Skipped) { MissingWord = word };
        int[] kept = [.. Enumerable.Range(0, batch.Count).Where(row => !isBad[row])];
        int skipped = batch.Skipped + batch.Count - kept.Length;
        return new([.. columns.Select(column => column.Take(kept))], kept.Length, batch.Places.Take(kept), skipped) { MissingWord = word };
    }

    /// <summary>Converts a batch, but checks only its first rows. The values of later or skipped rows must not be used.</summary>
    public TableBatch ConvertStart(RawBatch batch, int rows) => new(Convert(batch, out _, rows), batch.Count, batch.Places, batch.Skipped);

    public bool[]? FindBadRows(RawBatch batch)
    {
        Convert(batch, out bool[]? isBad);
        return isBad;
    }

    /// <summary>Finds the bad rows of a batch, and returns its cells with plain numbers in place of those that have a unit.</summary>
    public Cells[] Check(RawBatch batch, out bool[]? isBad)
    {
        Column[] columns = Convert(batch, out isBad);
        return [.. batch.Columns.Select((cells, at) => units[at] is null ? cells : new(columns[at], null, cells.Numbers))];
    }

    private Column[] Convert(RawBatch batch, out bool[]? isBad, int checkedRows = int.MaxValue)
    {
        bool[]? bad = null;
        Column[] columns = [.. specs.Select((spec, at) => Follow(at, batch, Convert(at, batch.Columns[at], batch, row =>
        {
            if (spec.IsWeight || spec.ReadsBadCellsAsMissing || row >= checkedRows) return;
            if (options.IsolatesRows) RefuseOtherNotation(at, batch, row);
            if (!options.SkipBadRows) throw BadCell(at, batch, row);
            if (options.ReadsMembers) NoteSkippedWord(at, batch.Columns[at].TextOf(row));
            NoteSkippedMark(spec, batch.Columns[at], row);
            (bad ??= new bool[batch.Count])[row] = true;
        })))];
        if (Array.FindIndex(specs, static spec => spec.IsWeight) is >= 0 and var weights)
        {
            CheckWeights(columns[weights], batch.Columns[weights], batch, ref bad);
        }

        isBad = bad;
        return columns;
    }

    private InvalidDataException BadCell(int at, RawBatch batch, int row)
    {
        ReadOnlySpan<char> text = batch.Columns[at].TextOf(row);
        string cell = $"{batch.Places.Describe(row)}, column '{specs[at].Name}': {CellText.Quote(text)}";
        // The row of a missing target would be refused as well.
        bool isPlaceholder = specs[at].Name != RegressionTarget && Placeholders.MayBe(text)
            && (Placeholders.Recurs(text, batch, specs) || firstValues.Repeats(indices[at], text));
        string problem = $"{cell} {Explain(at, text)}";
        return isPlaceholder ? new($"{problem}, or {Placeholders.Advise(text, options)}") : BadRow(problem);
    }

    private void NoteSkippedWord(int at, ReadOnlySpan<char> text)
    {
        if (hasNotedWord[at] || !Placeholders.MayBe(text) || !firstValues.Repeats(indices[at], text)) return;
        hasNotedWord[at] = true;
        notify(Placeholders.NoteSkipped(text, options));
    }

    private void NoteSkippedMark(ColumnSpec spec, Cells cells, int row)
    {
        if (spec.Kind != ColumnKind.Number || options.DecimalMark is not null || cells.Text is null) return;
        ReadOnlySpan<char> text = cells.TextOf(row);
        if (NumberParser.IsNumber(text) && !cells.Numbers.TryParse(text, out _)) notify(LateMarks.NoteSkipped(spec.Name));
    }

    // Skipping such a cell would leave those that fit both notations, and misread them.
    private void RefuseOtherNotation(int at, RawBatch batch, int row)
    {
        ReadOnlySpan<char> text = batch.Columns[at].TextOf(row);
        string? option = specs[at].Kind switch
        {
            ColumnKind.Number when options.DecimalMark is null && NumberParser.IsNumber(text) => "--decimal . or --decimal ,",
            ColumnKind.DateTime when options.DayFirst is null && CellConverter.IsDayFirst(text) is not null => "--date-order dmy or mdy",
            _ => null,
        };
        if (option is null) return;
        throw RowIsolation.Refuse(
            $"{batch.Places.Describe(row)}, column '{specs[at].Name}': the notation of {CellText.Quote(text)} is not declared",
            $"pass {option}");
    }

    private void CheckWeights(Column weights, Cells cells, RawBatch batch, ref bool[]? isBad)
    {
        for (int row = 0; row < batch.Count; row++)
        {
            if (weights.Numbers[row] is >= 0 and <= LargestWeight) continue;
            (isBad ??= new bool[batch.Count])[row] = true;
            if (options.SkipBadRows) continue;
            string value = cells.TextOf(row) is { IsEmpty: false } text ? CellText.Quote(text) : "missing";
            throw BadRow(
                $"{batch.Places.Describe(row)}, column '{weights.Name}': the weight is {value}, but must be a number from 0 to "
                + $"{LargestWeight:0e0}; correct the cell");
        }
    }

    private static string? FindMissingWord(Column column, Cells cells)
    {
        for (int row = 0; cells.Written is not null && row < column.Length; row++)
        {
            if (column.Texts[row] is null && cells.MissingWordAt(row) is { } word) return word;
        }

        return null;
    }

    // Numbers that are read as text are mostly a few classes or categories, so each is formatted only once.
    private static Column Spell(string name, Column numbers)
    {
        ReadOnlySpan<long> bits = MemoryMarshal.Cast<double, long>(numbers.Numbers);
        Dictionary<long, int> known = [];
        List<string?> values = [];
        var codes = new int[bits.Length];
        for (int row = 0; row < codes.Length; row++)
        {
            if (known.TryGetValue(bits[row], out codes[row])) continue;
            codes[row] = known[bits[row]] = values.Count;
            values.Add(numbers.Format(row));
        }

        return FromCodes(name, codes, [.. values]);
    }

    private void NoteRoundedKeys(Column numbers, string name)
    {
        foreach (double number in numbers.Numbers)
        {
            if (Math.Abs(number) is not (>= SmallestRoundedKey and < double.PositiveInfinity)) continue;
            notify.Invoke(NoticeCode.AmbiguousValues,
                $"column '{name}' has floating-point numbers of over {DecimalText.DoubleDigits} digits, so different keys may have been "
                + "rounded to one; store keys as integers, decimals or text");
            return;
        }
    }

    private static Column FromCodes(string name, int[] codes, string?[] values) =>
        new(name, ColumnKind.Text, Array.ConvertAll(codes, code => values[code])) { Coded = (codes, values) };

    private string Explain(int at, ReadOnlySpan<char> text)
    {
        ColumnSpec spec = specs[at];
        ColumnUnit? unit = units[at] ?? FindMemberUnit(at, text);
        if (unit is not null && ColumnUnit.Applies(text)) return $"{unit.Explain(text)}; convert the cell";
        string problem = Explain(spec, text);
        if (spec.Name == RegressionTarget || options.ReadsMembers) return problem;
        return $"{problem}, change the type for training (--column {ShellWord.Quote($"{spec.Name}:category")})";
    }

    private static string Explain(ColumnSpec spec, ReadOnlySpan<char> text) => spec.Kind switch
    {
        ColumnKind.Number when NumberParser.IsNumber(text) =>
            "may use another decimal mark than the other numbers; state the mark (--decimal . or --decimal ,), correct the cell",
        ColumnKind.Number when TimeText.TryParse(text, out _) => "is a time, but the column holds plain numbers; correct the cell",
        ColumnKind.DateTime when CellConverter.IsDayFirst(text) is null => "is not a date such as 2024-01-31; correct the cell",
        ColumnKind.DateTime => "is not a date in the column's order of day and month; correct the cell",
        ColumnKind.WholeNumber => "is not a valid integer; correct the cell",
        _ => $"is not a valid {spec.Kind.ToString().ToLowerInvariant()}; correct the cell",
    };

    private Column Convert(int at, Cells cells, RawBatch batch, Action<int> reject)
    {
        (string name, ColumnKind kind) = specs[at];
        int count = batch.Count;
        if (cells.Typed is { } typed && typed.Kind == kind) return typed.Rename(name);
        switch (kind)
        {
            case ColumnKind.Text when specs[at].IsCopied && cells.Exact is { } spell:
                return Column.FromTexts(name, [.. Enumerable.Range(0, count).Select(spell)]);
            case ColumnKind.Text when cells is { Typed: { Kind: ColumnKind.Number or ColumnKind.Boolean } codes, Text: null }:
                NoteRoundedKeys(codes, name);
                return Spell(name, codes);
            case ColumnKind.Text when cells.Packed?.Factorize() is var (rows, first):
                string?[] values = [.. first.Select(row => cells.TextOf(row) is { IsEmpty: false } text ? text.ToString() : null)];
                return FromCodes(name, rows, values);
            case ColumnKind.Text when options.SharesStrings:
                recent ??= new();
                return new(name, kind, cells.Strings ?? recent.Read(cells, count));
            case ColumnKind.Text:
                var texts = new string?[count];
                for (int row = 0; row < count; row++) texts[row] = cells.TextOf(row) is { IsEmpty: false } text ? text.ToString() : null;
                return new(name, kind, texts);
            case ColumnKind.Vector:
                var vectors = new double[]?[count];
                for (int row = 0; row < count; row++)
                {
                    if (CellConverter.ReadVector(cells.TextOf(row), out vectors[row]) is not null) reject(row);
                }

                return new(name, kind, vectors);
        }

        double[] numbers = GC.AllocateUninitializedArray<double>(count);
        ColumnUnit? unit = units[at];
        bool isParsed = kind == ColumnKind.Number && unit is null && cells.TryParseAll?.Invoke(numbers) == true;
        if (isParsed && !(options.ReadsMembers && cells.Numbers.HasSeenSign)) return new(name, kind, numbers);
        if (cells.Typed?.Kind == ColumnKind.WholeNumber && kind == ColumnKind.Number)
        {
            ReadOnlySpan<long?> stored = cells.Typed.Integers;
            for (int row = 0; row < count; row++) numbers[row] = stored[row] ?? double.NaN;
            return new(name, kind, numbers);
        }

        long?[]? integers = kind == ColumnKind.WholeNumber ? new long?[count] : null;
        Func<int, bool?>? isDayFirst = kind == ColumnKind.DateTime ? OrderOf(at, batch) : null;
        (int[] Codes, List<int> FirstRows)? distinct = integers is null ? cells.Packed?.Factorize() : null;
        for (int row = 0; row < count; row++)
        {
            int same = distinct is { } known ? known.FirstRows[known.Codes[row]] : row;
            if (same < row && !double.IsNaN(numbers[row] = numbers[same])) continue;
            ReadOnlySpan<char> text = cells.TextOf(row);
            if (ColumnReading.IsGap(gapWords[at], text)) text = [];
            ref double value = ref numbers[row];
            string? problem = kind switch
            {
                ColumnKind.Boolean => CellConverter.ReadBoolean(text, out value),
                ColumnKind.DateTime => CellConverter.ReadDate(text, row, isDayFirst!, out value),
                _ when unit is not null && ColumnUnit.Applies(text) => ReadQuantity(at, unit, text, out value),
                _ => CellConverter.ReadNumber(text, cells.Numbers, out value),
            };
            // $5 is a number, but not in a column of R$.
            if (options.ReadsMembers && NumberParser.SignOf(text) != 0) problem ??= FindMemberUnit(at, text)?.Explain(text);
            if (problem is not null && kind == ColumnKind.Number && TryReadTime(at, text, ref value)) continue;
            if (problem is not null && options.ReadsMembers && TryReadMember(at, text, ref value)) continue;
            if (problem is not null) reject(row);
            else if (kind == ColumnKind.DateTime && !double.IsNaN(value) && IsLaterSpelling(text))
            {
                value = double.NaN;
                reject(row);
            }

            if (integers is null || double.IsNaN(value)) continue;
            if (!double.IsInteger(value) || Math.Abs(value) > long.MaxValue) reject(row);
            else integers[row] = long.TryParse(text, CultureInfo.InvariantCulture, out long exact) ? exact : (long)value;
        }

        return new(name, kind, (Array?)integers ?? numbers);
    }

    private string? ReadQuantity(int at, ColumnUnit unit, ReadOnlySpan<char> text, out double value)
    {
        value = unit.Read(text);
        if (!double.IsNaN(value)) return null;
        if (!unit.SkipsOthers) return unit.Explain(text);
        if (trained[at] is not null && !isNoted[at])
        {
            Note(at, $"has cells that are not numbers in {CellText.Quote(unit.Name)}; as in training, they count as missing");
        }

        return null;
    }

    private ColumnUnit? FindMemberUnit(int at, ReadOnlySpan<char> text) =>
        options.ReadsMembers && specs[at].Kind == ColumnKind.Number && UnitValue.TrySplit(text, out _)
            ? firstValues.FindUnit(indices[at])
            : null;

    private bool TryReadMember(int at, ReadOnlySpan<char> text, ref double value)
    {
        if (specs[at].Kind == ColumnKind.DateTime) return DateText.TryParseCompact(text, out value);
        if (FindMemberUnit(at, text) is not { } unit) return false;
        if (!isNoted[at]) notify(firstValues.DescribeUnit(indices[at]));
        isNoted[at] = true;
        bool isGuessed = unit.DecimalMark is null && UnitValue.TrySplit(text, out UnitValue quantity) && quantity.FitsBothMarks;
        if (isGuessed) notify(LateMarks.NoteGuess(specs[at].Name));
        value = unit.Read(text);
        return !double.IsNaN(value);
    }

    // A stray 12:30 among plain numbers is a bad cell.
    private bool TryReadTime(int at, ReadOnlySpan<char> text, ref double value)
    {
        if (!TimeText.TryParse(text, out double seconds)) return false;
        bool holdsTimes = trained[at]?.HasTimes ?? timeColumns.Contains(indices[at]);
        if (holdsTimes) value = seconds;
        return holdsTimes;
    }

    // A run of earlier rules resumes only if it skips the same rows.
    private bool IsLaterSpelling(ReadOnlySpan<char> date) =>
        options.SkipsTimeSpellings && DateText.ParseStandard(date) is (double.NaN, double.NaN);

    // Applies the notation of a model's training data to a converted column.
    private Column Follow(int at, RawBatch batch, Column column)
    {
        if (column.Kind == ColumnKind.Text)
        {
            ColumnReading? known = trained[at] ?? options.KnownWords?.Find(column.Name);
            return new MissingWordReader(specs[at], known, notify).Restore(column, batch.Columns[at]);
        }

        if (trained[at] is not { } reading || column.Kind is not (ColumnKind.Number or ColumnKind.DateTime)) return column;
        if (column.Kind == ColumnKind.Number && reading is { Signs: null, IsFraction: false }) return column;
        Cells cells = batch.Columns[at];
        double[] values = column.Numbers.ToArray();
        for (int row = 0; row < values.Length; row++)
        {
            if (double.IsNaN(values[row])) continue;
            int? offset = column.Kind == ColumnKind.DateTime ? cells.OffsetOf(row) : null;
            if (offset is null && reading.MinOffset is { } zone && !isNoted[at])
            {
                Note(at, $"has no offset from UTC, so it is read with that of the training data ({ColumnReading.FormatOffset(zone)})");
            }

            bool isPlain = cells.Text is null || cells.Packed?.IsNumber(row) == true;
            Disagreement? found = column.Kind == ColumnKind.Number
                ? reading.CheckNumber(values[row], isPlain ? '\0' : NumberParser.SignOf(cells.TextOf(row)))
                : reading.CheckTime(ref values[row], offset);
            bool holdsFractions = found is { IsRefused: false } && column.Kind == ColumnKind.Number
                && firstValues.FindMaxPlain(indices[at]) <= reading.FractionLimit;
            if (holdsFractions) found = ColumnReading.LostPercentSign;
            if (found is not (string problem, bool isRefused)) continue;
            if (!isRefused) Note(at, problem);
            else
            {
                throw new InvalidDataException(
                    $"{batch.Places.Describe(row)}, column '{column.Name}': {CellText.Quote(cells.TextOf(row))} {problem}");
            }
        }

        return new(column.Name, column.Kind, values);
    }

    private void Note(int at, string problem)
    {
        if (!isNoted[at]) notify.Invoke(NoticeCode.ChangedNotation, $"column '{specs[at].Name}' {problem}");
        isNoted[at] = true;
    }

    private Func<int, bool?> OrderOf(int at, RawBatch batch) => row =>
    {
        bool? own = dateOrders.IsDayFirst(indices[at]);
        if (options.DayFirst is null && own is not null && own == !specs[at].DayFirst)
        {
            Note(at, own.Value
                ? "has dates that must start with the day, unlike the training data, so all are read that way"
                : "has dates that must start with the month, unlike the training data, so all are read that way");
        }

        if (options.IsolatesRows && specs[at].DayFirst is null) RefuseOtherNotation(at, batch, row);
        return own ?? specs[at].DayFirst ?? throw new InvalidDataException(
            $"{batch.Places.Describe(row)}, column '{specs[at].Name}': the date {CellText.Quote(batch.Columns[at].TextOf(row))} is "
            + "ambiguous, since it may start with the day or the month; pass --date-order dmy or mdy, or write dates as 2024-01-31"
            + (options is { Trained: null, ReadsMembers: false }
                ? $"; if these are codes, pass --column {ShellWord.Quote($"{specs[at].Name}:category")}"
                : ""));
    };
}
