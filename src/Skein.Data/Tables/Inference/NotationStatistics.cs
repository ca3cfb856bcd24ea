namespace Skein.Data.Tables.Inference;

/// <summary>Records how a column's numbers and times are written, in constant memory.</summary>
internal sealed class NotationStatistics
{
    private const double Day = 86_400;

    private string signs = "";
    private bool hasPlainNumbers, hasCommaMark, hasPointMark, hasCommas, hasTimes, lacksOffsets;
    private int minOffset = int.MaxValue, maxOffset = int.MinValue;

    /// <summary>Whether any number has a currency or percent sign.</summary>
    public bool HasSigns => signs != "";

    /// <summary>Adds a number with its text, and the decimal mark by which it was read or 0.</summary>
    public void AddNumber(double value, ReadOnlySpan<char> text, char mark)
    {
        hasCommaMark |= mark == ',';
        hasPointMark |= mark == '.';
        hasCommas = hasCommas || text.Contains(',');
        char sign = NumberParser.SignOf(text);
        if (sign == 0) hasPlainNumbers |= value != 0;
        else if (!signs.Contains(sign)) signs = string.Concat(signs.Append(sign).Order());
    }

    /// <summary>Adds a date with its offset from UTC in minutes, or null.</summary>
    public void AddDate(double seconds, int? offset)
    {
        hasTimes |= Math.Floor(seconds / Day) * Day != seconds;
        if (offset is { } minutes) (minOffset, maxOffset) = (Math.Min(minOffset, minutes), Math.Max(maxOffset, minutes));
        else lacksOffsets = true;
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(signs);
        Array.ForEach([minOffset, maxOffset], writer.Write);
        Array.ForEach([hasPlainNumbers, hasCommaMark, hasPointMark, hasCommas, hasTimes, lacksOffsets], writer.Write);
    }

    public void Merge(BinaryReader reader)
    {
        signs = string.Concat(signs.Union(reader.ReadString()).Order());
        (minOffset, maxOffset) = (Math.Min(minOffset, reader.ReadInt32()), Math.Max(maxOffset, reader.ReadInt32()));
        (hasPlainNumbers, hasCommaMark, hasPointMark) = (Or(hasPlainNumbers), Or(hasCommaMark), Or(hasPointMark));
        (hasCommas, hasTimes, lacksOffsets) = (Or(hasCommas), Or(hasTimes), Or(lacksOffsets));

        bool Or(bool own) => reader.ReadBoolean() || own;
    }

    /// <summary>Returns the rest of a notice that starts with the column's name, or null.</summary>
    public string? FindProblem(ColumnType type) => type switch
    {
        ColumnType.Number when signs.Length > 1 =>
            $"mixes numbers in {string.Join(" and ", signs.ToCharArray())}, which are read without conversion; use one unit",
        ColumnType.Number when signs == "%" && hasPlainNumbers =>
            "mixes numbers with and without a percent sign, and 12% is read as 12, not as 0.12; use one notation",
        ColumnType.DateTime when lacksOffsets && minOffset <= maxOffset && (minOffset, maxOffset) != (0, 0) =>
            "mixes times with and without an offset from UTC; those without are read as UTC",
        _ => null,
    };

    /// <summary>Returns what a model needs to read new values of the column in the same way.</summary>
    /// <param name="column">The column's type and statistics.</param>
    /// <param name="statedMark">The value of <c>--decimal</c>.</param>
    public ColumnReading ToReading(ColumnProfile column, char? statedMark) => column.Type switch
    {
        ColumnType.Number => new(column.Name)
        {
            // A point is the default wherever there is no comma, and recording it would make a model depend on the file format.
            DecimalMark = statedMark ?? (hasCommaMark == hasPointMark ? null : hasCommaMark ? ',' : hasCommas ? '.' : null),
            Signs = signs == "" ? null : signs,
            IsFraction = signs == "" && column is { Min: >= -1, Max: <= 1, IsInteger: false },
            FractionLimit = signs == "%" && !hasPlainNumbers ? ChooseFractionLimit(FindMagnitude(column)) : 0,
            HasThousands = FindMagnitude(column) >= 1000,
        },
        ColumnType.DateTime when !lacksOffsets && minOffset <= maxOffset =>
            new(column.Name) { MinOffset = minOffset, MaxOffset = maxOffset },
        ColumnType.DateTime => new(column.Name)
        {
            HasClockTimes = hasTimes && minOffset > maxOffset,
            LacksOffsets = minOffset > maxOffset,
        },
        ColumnType.Category => new(column.Name),
        _ => new(column.Name) { HasMissing = column.Missing > 0 },
    };

    private static double FindMagnitude(ColumnProfile column) => Math.Max(-(column.Min ?? 0), column.Max ?? 0);

    // A tenth lies midway between a percentage and its fraction, and few fractions exceed 2. A power of two reveals no training value.
    private static double ChooseFractionLimit(double maxPercent) =>
        maxPercent > 0 ? Math.Min(Math.ScaleB(1, Math.ILogB(maxPercent / 10)), 2) : 0;
}
