namespace Skein.Data.Tables.Records;

/// <summary>The ways in which a value may change between a column and a member. A map accepts none unless the program asks.</summary>
[Flags]
internal enum ValueLoss
{
    None = 0,

    /// <summary>A decimal is rounded to <see cref="StoredValues.DecimalScale"/> places.</summary>
    DecimalPlaces = 1,

    /// <summary>A time is rounded to microseconds.</summary>
    Ticks = 2,

    /// <summary>A time is read without its nanoseconds.</summary>
    Nanoseconds = 4,

    /// <summary>An empty string is read as null.</summary>
    EmptyString = 8,

    /// <summary>NaN is read as null.</summary>
    NaN = 16,

    /// <summary>Half of a surrogate pair is replaced.</summary>
    Surrogate = 32,

    /// <summary>The elements of a list are rounded to float64.</summary>
    ListDigits = 64,

    All = DecimalPlaces | Ticks | Nanoseconds | EmptyString | NaN | Surrogate | ListDigits,
}
