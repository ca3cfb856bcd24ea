using Apache.Arrow.Types;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

/// <summary>Stores a member that is an array or a list with the type of its elements.</summary>
internal static class ListMembers
{
    /// <summary>Returns the encoding of a type of list, and the function that copies one to a cell; null for other elements.</summary>
    public static (ArrowEncoding Encoding, Delegate Copy)? Find(Type list) =>
        Match<float>(list, FloatType.Default) ?? Match<double>(list, DoubleType.Default) ?? MatchHalves(list)
        ?? Match<long>(list, Int64Type.Default) ?? Match<ulong>(list, UInt64Type.Default)
        ?? Match<int>(list, Int32Type.Default) ?? Match<uint>(list, UInt32Type.Default)
        ?? Match<short>(list, Int16Type.Default) ?? Match<ushort>(list, UInt16Type.Default)
        ?? Match<sbyte>(list, Int8Type.Default) ?? Match<byte>(list, UInt8Type.Default);

    // The function may reuse its buffer for the next record, so a cell is a copy.
    private static (ArrowEncoding, Delegate)? Match<T>(Type list, IArrowType element) where T : struct
    {
        if (Holds<T>(list)) return (ArrowEncoding.OfLists<T, T>(element), static (IEnumerable<T>? values) => values?.ToArray());
        if (Holds<T?>(list)) return (ArrowEncoding.OfLists<T, T?>(element), static (IEnumerable<T?>? values) => values?.ToArray());
        return null;
    }

    // Few programs read Parquet's float16.
    private static (ArrowEncoding, Delegate)? MatchHalves(Type list)
    {
        if (!Holds<Half>(list) && !Holds<Half?>(list)) return null;
        return (ArrowEncoding.OfLists<float, float?>(FloatType.Default),
            static (System.Collections.IEnumerable? values) => values?.Cast<Half?>().Select(static half => (float?)half).ToArray());
    }

    // The runtime also lets a uint[] pass for an IEnumerable<int>.
    private static bool Holds<T>(Type list) => RecordValues.ElementOf(list) == typeof(T) && typeof(IEnumerable<T>).IsAssignableFrom(list);
}
