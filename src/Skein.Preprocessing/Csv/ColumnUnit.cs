namespace Skein.Preprocessing.Csv;

/// <summary>The currency or unit of a number column. Training, prediction and devices all read its cells here.</summary>
/// <param name="Name">The <see cref="UnitValue.Unit"/>.</param>
internal sealed record ColumnUnit(string Name)
{
    /// <summary>The decimal mark; null if no number had a point or a comma.</summary>
    public char? DecimalMark { get; init; }

    /// <summary>Whether the training data also had words or other units. Such cells are then missing instead of invalid.</summary>
    public bool SkipsOthers { get; init; }

    /// <summary>Returns whether a cell is for <see cref="Read"/>. A plain number is in this unit, and is read like any other.</summary>
    public static bool Applies(ReadOnlySpan<char> cell) =>
        NumberParser.SignOf(cell) != 0 || !(NumberParser.IsNumber(cell) || CellText.IsMissingNumber(cell));

    /// <summary>Returns the number in a cell, or NaN unless it has this unit and decimal mark.</summary>
    public double Read(ReadOnlySpan<char> cell)
    {
        if (!UnitValue.TrySplit(cell, out UnitValue quantity) || !quantity.IsIn(Name)) return double.NaN;
        return quantity.TryParse(DecimalMark ?? '.', out double value) ? value : double.NaN;
    }

    /// <summary>Returns what is wrong with a cell that cannot be read.</summary>
    public string Explain(ReadOnlySpan<char> cell) => UnitValue.TrySplit(cell, out UnitValue quantity) && quantity.IsIn(Name)
        ? $"is not a number with the column's decimal mark '{DecimalMark ?? '.'}'"
        : $"is not a number in the column's unit {CellText.Quote(Name)}";
}
