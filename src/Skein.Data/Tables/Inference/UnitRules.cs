namespace Skein.Data.Tables.Inference;

/// <summary>Decides whether a column of cells such as <c>1248 CC</c> holds numbers, and how to read them.</summary>
/// <remarks>
/// A column needs one currency, or one unit and varied values. Among over 20 distinct values, 5% of the cells may lack that unit. Plain
/// numbers among those cells are read. Letter case counts only in units such as <c>mW</c> and <c>Gb</c>. Only commands and jobs read units,
/// and <c>skein data convert</c> keeps the text.
/// </remarks>
/// <param name="column">The statistics of the cells as they are written.</param>
/// <param name="main">Their most frequent unit.</param>
/// <param name="statedMark">The value of <c>--decimal</c>.</param>
internal sealed class UnitRules(ColumnStatistics column, UnitTally main, char? statedMark)
{
    // A few values, such as "36 months" and "60 months", lose nothing as categories.
    private const int FewestValues = 10, FewestValuesBesideOthers = 21;
    private const double MinShare = 0.95;

    /// <summary>Whether the column holds numbers, unless the user gives it a type.</summary>
    public bool IsNumber => IsVaried && HasOneUnit && !MayBeCodes && !TypeRules.KeyName().IsMatch(column.Name);

    private bool IsVaried =>
        column.Distinct >= FewestValues || column.Distinct * 2 > Math.Max(4, column.Known) || UnitValue.IsCurrency(main.Unit);

    private long Readable => ChooseMark() == ',' ? main.FitComma : main.FitPoint;

    private long Plain => column.Notation.HasSigns ? 0 : column.Numbers - column.Times.Times;

    // Zero is the same in every unit.
    private long Zeros => column is { Min: 0, Max: 0 } ? Plain : 0;

    private long Others => column.Known - Readable - Plain;

    private bool HasOneUnit => Readable >= (column.Distinct >= FewestValuesBesideOthers ? MinShare : 1) * (column.Known - Zeros);

    private bool AreOrdinals =>
        main.Attached == main.Cells && main.Unit.ToLowerInvariant() is "st" or "nd" or "rd" or "th" or "e" or "ème" or "ª";

    private bool MayBeCodes
    {
        get
        {
            if (main.Padded > 0) return true;
            if (main.Attached < main.Cells || main.FirstMarked is not null || !main.Unit.All(char.IsAsciiLetter)) return false;
            if (main.Unit is [var letter]) return letter is not ('g' or 'h' or 'k' or 'l' or 'm' or 's' or 't');
            return column.IsUnique && main.Unit.All(char.IsAsciiLetterUpper) && !UnitValue.IsCurrency(main.Unit);
        }
    }

    /// <summary>Returns null unless at least half of the column's values, apart from zeros, have one unit.</summary>
    public static UnitRules? For(ColumnStatistics column, char? statedMark)
    {
        if (column.Units?.FindMain() is not { } main) return null;
        var rules = new UnitRules(column, main, statedMark);
        return 2 * rules.Readable >= column.Known - rules.Zeros ? rules : null;
    }

    /// <summary>Returns how to read the numbers. A target cannot be missing, so its other cells make their rows bad.</summary>
    public ColumnUnit ToUnit(bool isTarget) => new(main.Unit) { DecimalMark = ChooseMark(), SkipsOthers = Others > 0 && !isTarget };

    /// <summary>Returns the note for a column that is read as numbers.</summary>
    public string DescribeNumbers(bool isTarget)
    {
        string note = $"column '{column.Name}' is read as numbers in {CellText.Quote(main.Unit)}";
        if (Plain > Zeros) note += $", including {Plural.Count(Plain, "number")} without a unit";
        if (statedMark is null && main.FitPoint == main.FitComma && main.FirstMarked is { } marked)
        {
            bool isFraction = marked.Contains(ChooseMark()!.Value);
            note += $"; {CellText.Quote(marked)} counts as {(isFraction ? "a fraction" : "thousands")} (see --decimal)";
        }

        if (!ToUnit(isTarget).SkipsOthers) return note;
        return $"{note}; {Plural.Count(Others, "cell")} with other text {Plural.Choose(Others, "counts", "count")} as missing "
            + $"({FormatOption(ColumnType.Category)} keeps all as written)";
    }

    /// <summary>Returns the note for a column that is not read as numbers; null if it needs none.</summary>
    public string? DescribeDoubt(ColumnType type)
    {
        if (!IsVaried || AreOrdinals) return null;
        string start = $"column '{column.Name}' is read as {type.ToName()}", unit = CellText.Quote(main.Unit);
        string option = FormatOption(ColumnType.Number);
        if (HasOneUnit && !MayBeCodes) start += " because of its name";
        if (HasOneUnit) return $"{start}, since its numbers with {unit} may be codes: if that is a unit, pass {option}";
        return $"{start}, since only {Readable} of its {column.Known} values are numbers in {unit}: convert the others, or pass {option}, "
            + "which reads only those and plain numbers";
    }

    private string FormatOption(ColumnType type) => $"--column {ShellWord.Quote($"{column.Name}:{type.ToName()}")}";

    private char? ChooseMark()
    {
        if (statedMark is not null || main.FirstMarked is null) return statedMark;
        if (main.FitPoint != main.FitComma) return main.FitPoint > main.FitComma ? '.' : ',';
        // Every mark precedes three digits. Beside 950 km, 1.200 km therefore means 1200.
        return main.FirstMarked.Contains('.') && main.Unmarked > 0 ? ',' : '.';
    }
}
