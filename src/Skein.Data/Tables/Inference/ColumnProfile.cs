using Skein.Data.Tables.Inference;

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
