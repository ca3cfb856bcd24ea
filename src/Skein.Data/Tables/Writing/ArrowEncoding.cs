using Apache.Arrow;
using Apache.Arrow.Types;

namespace Skein.Data.Tables.Writing;

/// <summary>How Parquet stores cells that the representation of their <see cref="ColumnKind"/> would change.</summary>
/// <param name="Type">The stored type.</param>
/// <param name="Encode">Converts a column of such cells.</param>
internal sealed record ArrowEncoding(IArrowType Type, Func<Column, IArrowArray> Encode)
{
    /// <summary>For cells of <typeparamref name="T"/>, nullable or not, which has the bits of the stored type.</summary>
    public static ArrowEncoding OfValues<T>(IArrowType type) where T : struct =>
        new(type, column => ArrowArrays.FromValues<T>(type, column.Values));

    /// <summary>For cells that are arrays of <typeparamref name="TElement"/>, which is <typeparamref name="T"/> or its nullable.</summary>
    public static ArrowEncoding OfLists<T, TElement>(IArrowType element) where T : struct => new(
        new ListType(element),
        column => ArrowArrays.FromLists<TElement>(column.As<TElement[]?>(), all => ArrowArrays.FromValues<T>(element, all)));

    /// <summary>For cells that refer to values of other arrays.</summary>
    public static ArrowEncoding OfCopies(IArrowType type) =>
        new(type, column => ArrowArrayFactory.BuildArray(ArrowCopy.Gather(type, column.As<ArrowRun>())));
}
