using System.Globalization;
using Apache.Arrow.Types;
using Skein.Preprocessing.Records;

namespace Skein.Data.Storage.Lake;

/// <summary>Converts the text of a Delta Lake partition value to the cells that a file of the declared type would give.</summary>
internal static class PartitionValue
{
    /// <summary>Returns the value as the cells of some rows.</summary>
    /// <exception cref="InvalidDataException">The text is not a value of the column's type.</exception>
    public static Cells Repeat(DeltaField column, string? text, int rows, string file)
    {
        IArrowType type = DeltaTypes.ToArrow(column.Type);
        if (string.IsNullOrEmpty(text) || type is StringType || IsBeyondInt64(type, text)) return Cells.Constant(text);
        if (FindLongFraction(type, text) is { } digits) return Cells.Constant(digits);
        Column value = Parse(column.Name, type, text) ?? throw new InvalidDataException(
            $"{file}, column '{column.Name}': the partition value {CellText.Quote(text)} is not a valid {column.Type}; write that "
            + "partition again, or leave the column out (--ignore)");
        // A timestamp without an offset is in its writer's time zone, which the log does not name.
        bool hasOffset = type is TimestampType && DateText.OffsetOf(text) is not null;
        return new(value.Take(new int[rows]), null, null!) { Zone = hasOffset ? TimeZoneInfo.Utc : null };
    }

    // Only text holds such a key exactly.
    private static bool IsBeyondInt64(IArrowType type, string text) =>
        type is Decimal128Type { Scale: 0 } && !long.TryParse(text, CultureInfo.InvariantCulture, out _);

    private static string? FindLongFraction(IArrowType type, string text)
    {
        if (type is not Decimal128Type { Scale: > 0 } || text.Contains('E', StringComparison.OrdinalIgnoreCase)) return null;
        string digits = text.Contains('.') ? RecordValues.TrimZeros(text).ToString() : text;
        return DecimalText.FitsDouble(digits) ? null : digits;
    }

    private static Column? Parse(string name, IArrowType type, string text)
    {
        switch (type)
        {
            case BooleanType:
                return bool.TryParse(text, out bool flag) ? Column.FromBooleans(name, [flag]) : null;
            case IntegerType or Decimal128Type { Scale: 0 }:
                return long.TryParse(text, CultureInfo.InvariantCulture, out long integer) ? Column.FromIntegers(name, [integer]) : null;
            case DateType or TimestampType:
                string? problem = CellConverter.ReadDate(text, name, static _ => null, out double seconds);
                return problem is null ? new(name, ColumnKind.DateTime, new[] { seconds }) : null;
            default:
                if (CellConverter.ReadNumber(text, null, out double number) is not null) return null;
                return Column.FromNumbers(name, [type is FloatType ? (float)number : number]);
        }
    }
}
