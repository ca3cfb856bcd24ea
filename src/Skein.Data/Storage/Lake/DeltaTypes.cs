using System.Globalization;
using System.Text.RegularExpressions;
using Apache.Arrow.Types;

namespace Skein.Data.Storage.Lake;

/// <summary>The primitive types of a Delta Lake schema, by their names.</summary>
internal static partial class DeltaTypes
{
    private static readonly string[] Integers = ["byte", "short", "integer", "long"];

    public static bool IsInteger(string? type) => Integers.Contains(type);

    /// <summary>Returns the type in which a file stores a column. A nested column is read as JSON text.</summary>
    public static IArrowType ToArrow(string? type) => type switch
    {
        "byte" => Int8Type.Default,
        "short" => Int16Type.Default,
        "integer" => Int32Type.Default,
        "long" => Int64Type.Default,
        "float" => FloatType.Default,
        "double" => DoubleType.Default,
        "boolean" => BooleanType.Default,
        "date" => Date32Type.Default,
        "timestamp" => new TimestampType(TimeUnit.Microsecond, "UTC"),
        "timestamp_ntz" => new TimestampType(TimeUnit.Microsecond, (string?)null),
        _ when ParseDecimal(type) is var (precision, scale) => new Decimal128Type(precision, scale),
        _ => StringType.Default,
    };

    /// <summary>Returns whether a change of type is one of the protocol's widenings, which keep the values of older files.</summary>
    public static bool Widens(string from, string to)
    {
        // The length limit of a string concerns only writers.
        if (from == to || from == "void" || (IsString(from) && IsString(to))) return true;
        if (IsInteger(from) && IsInteger(to)) return Array.IndexOf(Integers, from) < Array.IndexOf(Integers, to);
        if (to == "double") return from is "byte" or "short" or "integer" or "float";
        if (to == "timestamp_ntz") return from == "date";
        (int Precision, int Scale)? narrow = from switch
        {
            // The protocol asks for 10 digits in these two cases, but some tables have only as many as the values need.
            "byte" => (3, 0),
            "short" => (5, 0),
            "integer" => (10, 0),
            "long" => (20, 0),
            _ => ParseDecimal(from),
        };
        if (narrow is not { } before || ParseDecimal(to) is not { } after) return false;
        return after.Scale >= before.Scale && after.Precision - after.Scale >= before.Precision - before.Scale;
    }

    private static bool IsString(string type) => type.Split('(')[0] is "string" or "char" or "varchar";

    private static (int Precision, int Scale)? ParseDecimal(string? type)
    {
        if (DecimalName().Match(type ?? "") is not { Success: true, Groups: var parts }) return null;
        int precision = int.Parse(parts["precision"].ValueSpan, CultureInfo.InvariantCulture);
        int scale = int.Parse(parts["scale"].ValueSpan, CultureInfo.InvariantCulture);
        return precision is >= 1 and <= 38 && scale <= precision ? (precision, scale) : null;
    }

    [GeneratedRegex(@"^decimal\(\s*(?<precision>[0-9]{1,2})\s*,\s*(?<scale>[0-9]{1,2})\s*\)\z")]
    private static partial Regex DecimalName();
}
