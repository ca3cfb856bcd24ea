namespace Skein.Data;

/// <summary>What a column means to a model.</summary>
public enum ColumnType
{
    /// <summary>A quantity.</summary>
    Number,

    /// <summary>True/false or yes/no. A column of 0 and 1 is a number.</summary>
    Boolean,

    /// <summary>One of a set of values, including codes with leading zeros.</summary>
    Category,

    /// <summary>Free text.</summary>
    Text,

    /// <summary>A date, with or without a time.</summary>
    DateTime,

    /// <summary>A DNA or RNA sequence, or a molecule as a SMILES string.</summary>
    Sequence,

    /// <summary>A list of numbers, such as an embedding.</summary>
    Vector,

    /// <summary>A value that names its row, and so does not generalize.</summary>
    Identifier,
}

/// <summary>The type and statistics of one column.</summary>
/// <param name="Name">The column, as the table spells it.</param>
/// <param name="Type">The inferred or overridden type.</param>
public sealed record ColumnProfile(string Name, ColumnType Type)
{
    /// <summary>The number of cells without a value.</summary>
    public long Missing { get; init; }

    /// <summary>The number of different values: exact up to 4,096 (fewer in tables of over 1,000 columns), then an estimate.</summary>
    public long Distinct { get; init; }

    /// <summary>The smallest finite value, if the column holds only numbers.</summary>
    public double? Min { get; init; }

    /// <summary>The largest finite value, if the column holds only numbers.</summary>
    public double? Max { get; init; }

    /// <summary>The mean of the finite values, if the column holds only numbers.</summary>
    public double? Mean { get; init; }

    /// <summary>Whether the column holds only whole numbers within the range of int64.</summary>
    public bool IsInteger { get; init; }

    /// <summary>The length of the shortest value: elements of a vector, or characters of text.</summary>
    public int MinLength { get; init; }

    /// <summary>The length of the longest value: elements of a vector, or characters of text.</summary>
    public int MaxLength { get; init; }

    /// <summary>Whether dates such as 01/02/2024 start with the day. Null if the column has no such dates.</summary>
    public bool? DayFirst { get; init; }

    /// <summary>The request that reads this column as its type. Categories, text, sequences and identifiers are read as text.</summary>
    public ColumnSpec ToSpec() => new(Name, Type.ToKind()) { DayFirst = DayFirst };
}

/// <summary>The names and representations of <see cref="ColumnType"/>s.</summary>
public static class ColumnTypes
{
    /// <summary>Returns the name in options and JSON, such as <c>datetime</c>.</summary>
    public static string ToName(this ColumnType type) => type.ToString().ToLowerInvariant();

    /// <summary>Returns the representation in which a column of this type is read.</summary>
    public static ColumnKind ToKind(this ColumnType type) => type switch
    {
        ColumnType.Number => ColumnKind.Number,
        ColumnType.Boolean => ColumnKind.Boolean,
        ColumnType.DateTime => ColumnKind.DateTime,
        ColumnType.Vector => ColumnKind.Vector,
        _ => ColumnKind.Text,
    };

    /// <summary>Parses overrides of the form <c>NAME:TYPE</c>. The name may contain colons, and the last override of a name wins.</summary>
    /// <exception cref="FormatException">An override has no name or an unknown type; the message lists the types.</exception>
    public static IReadOnlyDictionary<string, ColumnType> ParseOverrides(IEnumerable<string> overrides)
    {
        ArgumentNullException.ThrowIfNull(overrides);
        var types = Enum.GetValues<ColumnType>().ToDictionary(ToName, StringComparer.OrdinalIgnoreCase);
        var parsed = new Dictionary<string, ColumnType>();
        foreach (string text in overrides)
        {
            int colon = text.LastIndexOf(':');
            if (colon <= 0 || !types.TryGetValue(text[(colon + 1)..].Trim(), out ColumnType type))
            {
                throw new FormatException($"'{text}' is not NAME:TYPE; the types are {string.Join(", ", types.Keys)}");
            }

            parsed[text[..colon].Trim()] = type;
        }

        return parsed;
    }
}
