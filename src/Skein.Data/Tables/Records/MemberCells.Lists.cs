using System.Globalization;
using System.Numerics;
using Apache.Arrow.Types;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

internal sealed partial class MemberCells
{
    private static readonly char[] ListPunctuation = ['[', ']', ',', ' ', '\r', '\n'];

    public T[]? ReadArray<T>(int row) where T : struct, INumberBase<T>
    {
        if (column.Vectors[row] is not { } vector) return null;
        var elements = new T[vector.Length];
        string[]? spellings = null;
        for (int at = 0; at < elements.Length; at++) elements[at] = ReadElement<T>(row, at, vector[at], ref spellings);
        return elements;
    }

    public T?[]? ReadNullableArray<T>(int row) where T : struct, INumberBase<T>
    {
        if (column.Vectors[row] is not { } vector) return null;
        var elements = new T?[vector.Length];
        string[]? spellings = null;
        for (int at = 0; at < elements.Length; at++)
        {
            bool isNull = double.IsNaN(vector[at]) && (!IsFloat<T>() || FindElements(row)[at].IsNull);
            if (!isNull) elements[at] = ReadElement<T>(row, at, vector[at], ref spellings);
        }

        return elements;
    }

    public List<T>? ReadList<T>(int row) where T : struct, INumberBase<T> => ReadArray<T>(row)?.ToList();

    public List<T?>? ReadNullableList<T>(int row) where T : struct, INumberBase<T> => ReadNullableArray<T>(row)?.ToList();

    private static (ColumnKind Kind, string Method, Type[] Generic)? FindListReader(Type list)
    {
        Type element = RecordValues.ElementOf(list)!;
        Type plain = Nullable.GetUnderlyingType(element) ?? element;
        if (plain == typeof(TimeSpan) || plain == typeof(TimeOnly)) return null;
        if (list.IsAssignableFrom(element.MakeArrayType()))
        {
            return (ColumnKind.Vector, plain == element ? nameof(ReadArray) : nameof(ReadNullableArray), [plain]);
        }

        if (list != typeof(List<>).MakeGenericType(element)) return null;
        return (ColumnKind.Vector, plain == element ? nameof(ReadList) : nameof(ReadNullableList), [plain]);
    }

    private static bool IsFloat<T>() => typeof(T) == typeof(double) || typeof(T) == typeof(float) || typeof(T) == typeof(Half);

    private T ReadElement<T>(int row, int at, double number, ref string[]? spellings) where T : struct, INumberBase<T>
    {
        if (IsFloat<T>()) return Narrow<T>(row, number);
        if (typeof(T) != typeof(decimal) && Math.Abs(number) < LargestExact)
        {
            T whole = T.CreateSaturating(number);
            if (double.CreateTruncating(whole) == number) return whole;
        }

        spellings ??= SpellElements(row);
        return T.TryParse(spellings[at], NumberStyles.Float, CultureInfo.InvariantCulture, out T exact)
            ? exact
            : throw Misfit(row, typeof(T[]));
    }

    private ArrowRun FindElements(int row) =>
        FindSource(row) is { Data.DataType: ListType or LargeListType or FixedSizeListType } list ? list.ReadElements() : default;

    private string[] SpellElements(int row)
    {
        if (FindElements(row) is not { Data.DataType: Int64Type or UInt64Type } elements)
        {
            return stored.TextOf(FindStored(row)).Trim().ToString().Split(ListPunctuation, StringSplitOptions.RemoveEmptyEntries);
        }

        return [.. Enumerable.Range(0, elements.Count).Select(at => Spell(elements[at]))];

        static string Spell(ArrowRun element) => element switch
        {
            { IsNull: true } => "",
            { Data.DataType: Int64Type } => element.Read<long>().ToString(CultureInfo.InvariantCulture),
            _ => element.Read<ulong>().ToString(CultureInfo.InvariantCulture),
        };
    }
}
