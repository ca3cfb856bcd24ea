using System.Collections;
using System.Linq.Expressions;
using System.Reflection;
using Apache.Arrow.Types;
using Skein.Data.Tables.Writing;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

/// <summary>Stores a program's records in columns, whose types follow from the members alone. Thread-safe.</summary>
/// <remarks>
/// An integer is stored as int64, a <c>ulong</c> as uint64, and a wider integer as text. A <c>double</c> is float64, a <c>float</c> or
/// <c>Half</c> is float32, and a <c>decimal</c> is decimal(38, 18). An array or list of numbers, except <c>byte[]</c>, is a list.
/// <c>DateTime</c>, <c>TimeOnly</c> and <c>TimeSpan</c> have a precision of one microsecond. A local <c>DateTime</c> is converted to UTC,
/// and so is a <c>DateTimeOffset</c>, which loses its offset. A string, an enum or a <c>Guid</c> is text.
/// </remarks>
internal sealed class RecordColumns<T>
{
    private readonly ParameterExpression record = Expression.Parameter(typeof(T));
    private readonly Type[] cellTypes;

    /// <param name="rounding">The accepted changes of a value.</param>
    /// <param name="hasExactTypes">False to continue a map that stores all lists as float64, and NaN as null.</param>
    /// <exception cref="InvalidDataException">The type is not a record, or one of its members cannot be a column.</exception>
    public RecordColumns(ValueLoss rounding, bool hasExactTypes)
    {
        if (typeof(T).GetMethod(nameof(Task.GetAwaiter), Type.EmptyTypes) is not null)
        {
            throw new InvalidDataException("the function returns tasks as records: await them in an async (row, token) => ... function");
        }

        MemberInfo[] declared = RecordMember.Of(typeof(T));
        if (declared is [] || typeof(IEnumerable).IsAssignableFrom(typeof(T)) || RecordValues.KindOf(typeof(T)) != ValueKind.Unsupported)
        {
            throw new InvalidDataException(
                $"{RecordMember.Describe(typeof(T))} has no columns: return records, classes or structs with public properties; "
                + "MapOptions.KeepColumns adds the input's columns to them");
        }

        Rounding = rounding;
        RecordMember<T>[] members = RecordType<T>.Shared.Bind(declared.Select(RecordMember.ColumnOf));
        Columns = Array.ConvertAll(members, Describe);
        Signature = string.Join(", ", members.Select(static member => $"{RecordMember.Describe(member.PlainType)} {member.Name}"));
        var cells = new Expression[members.Length];
        for (int at = 0; at < cells.Length; at++)
        {
            Expression value = Expression.MakeMemberAccess(record, declared[at]);
            var stored = new StoredValues(members[at].Name, Rounding);
            EncodedCell? exact = ReadTime(value, Columns[at], stored) ?? (hasExactTypes ? ReadNumbers(members[at], value) : null);
            cells[at] = exact?.Cell ?? ReadCell(members[at], value, Columns[at].Kind, stored);
            Columns[at] = Columns[at] with { Encoding = exact?.Encoding };
        }

        cellTypes = Array.ConvertAll(cells, static cell => cell.Type);

        ParameterExpression arrays = Expression.Parameter(typeof(Array[]));
        ParameterExpression row = Expression.Parameter(typeof(int));
        ParameterExpression size = Expression.Variable(typeof(long));
        Expression[] steps = [Expression.Assign(size, Expression.Constant(0L)), .. cells.Select(Assign), size];
        Store = Expression.Lambda<Func<T, Array[], int, long>>(Expression.Block([size], steps), record, arrays, row).Compile();

        Expression Assign(Expression cell, int at)
        {
            Expression array = Expression.Convert(Expression.ArrayIndex(arrays, Expression.Constant(at)), cell.Type.MakeArrayType());
            Expression assigned = Expression.Assign(Expression.ArrayAccess(array, row), cell);
            return cell.Type.IsValueType ? assigned : Expression.AddAssign(size, Apply(StoredValues.EstimateBytes, assigned));
        }
    }

    public ColumnSpec[] Columns { get; }

    public ValueLoss Rounding { get; }

    /// <summary>The members' types and names.</summary>
    public string Signature { get; }

    /// <summary>Copies a record into the arrays from <see cref="Allocate"/>; returns the bytes of its strings and lists.</summary>
    public Func<T, Array[], int, long> Store { get; }

    public Array[] Allocate(int rows) => Array.ConvertAll(cellTypes, type => Array.CreateInstance(type, rows));

    /// <summary>Returns the first rows of the arrays, without copying full ones.</summary>
    public Column[] ToColumns(Array[] arrays, int rows) =>
        [.. Columns.Zip(arrays, (spec, cells) => new Column(spec.Name, spec.Kind, cells).Slice(0, rows))];

    private static ColumnSpec Describe(RecordMember<T> member)
    {
        Type type = member.PlainType;
        if (type == typeof(decimal)) return As(ColumnKind.Text, StoredType.OfDecimal(StoredType.UsualPrecision, StoredValues.DecimalScale));
        if (type == typeof(ulong)) return As(ColumnKind.Text, new(ArrowTypeId.UInt64));
        if (type == typeof(double)) return As(ColumnKind.Number);
        if (type == typeof(float) || type == typeof(Half)) return As(ColumnKind.Number, new(ArrowTypeId.Float));
        if (type == typeof(TimeSpan)) return As(ColumnKind.Number, new(ArrowTypeId.Duration));
        if (type == typeof(TimeOnly)) return As(ColumnKind.Number, new(ArrowTypeId.Time64));
        if (type == typeof(DateOnly)) return As(ColumnKind.DateTime, new(ArrowTypeId.Date32));
        return member.Kind switch
        {
            ValueKind.Number when type.IsPrimitive => As(ColumnKind.WholeNumber),
            ValueKind.Boolean => As(ColumnKind.Boolean),
            ValueKind.Date => As(ColumnKind.DateTime) with { IsUtc = type == typeof(DateTimeOffset) },
            ValueKind.Vector => As(ColumnKind.Vector),
            _ => As(ColumnKind.Text) with { KeepsEmptyTexts = true, IsProgramString = type == typeof(string) },
        };

        ColumnSpec As(ColumnKind kind, StoredType? stored = null) => new(member.Name, kind)
        {
            Stored = stored,
            IsRequired = member.Type == type && kind is ColumnKind.WholeNumber or ColumnKind.Boolean or ColumnKind.DateTime,
        };
    }

    private static EncodedCell? ReadTime(Expression value, ColumnSpec column, StoredValues stored)
    {
        IArrowType type = ParquetOutput.TypeOf(column);
        if (type is not (TimestampType or DurationType or Time64Type)) return null;
        Type nullable = typeof(Nullable<>).MakeGenericType(Nullable.GetUnderlyingType(value.Type) ?? value.Type);
        MethodInfo count = typeof(StoredValues).GetMethod(nameof(StoredValues.CountMicroseconds), [nullable])!;
        Expression cell = Expression.Call(Expression.Constant(stored), count, Expression.Convert(value, nullable));
        return new(cell, ArrowEncoding.OfValues<long>(type));
    }

    private static EncodedCell? ReadNumbers(RecordMember<T> member, Expression value)
    {
        Type type = member.PlainType;
        if (type == typeof(double)) return new(value, ArrowEncoding.OfValues<double>(DoubleType.Default));
        if (type == typeof(Half)) value = Apply(static (Half? half) => (float?)half, value);
        if (type == typeof(float) || type == typeof(Half)) return new(value, ArrowEncoding.OfValues<float>(FloatType.Default));
        return member.Kind == ValueKind.Vector && ListMembers.Find(type) is { } list ? new(Apply(list.Copy, value), list.Encoding) : null;
    }

    private Expression ReadCell(RecordMember<T> member, Expression value, ColumnKind kind, StoredValues stored)
    {
        if (member.Type == typeof(string)) return Apply(stored.CheckText, value);
        if (member.Type == typeof(bool)) return Expression.Convert(Expression.Convert(value, typeof(int)), typeof(double));
        if (member.PlainType == typeof(decimal)) return Apply(stored.FormatDecimal, value);
        return kind switch
        {
            ColumnKind.WholeNumber => Expression.Convert(value, typeof(long?)),
            ColumnKind.Text => Apply((T row) => stored.CheckText(member.Text(row)), record),
            ColumnKind.Vector => Apply(stored.ToDoubles, value),
            _ => Apply(member.Number, record),
        };
    }

    private static InvocationExpression Apply(Delegate convert, Expression value) =>
        Expression.Invoke(Expression.Constant(convert), Expression.Convert(value, convert.GetType().GenericTypeArguments[0]));

    private sealed record EncodedCell(Expression Cell, ArrowEncoding Encoding);
}
