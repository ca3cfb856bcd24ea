using System.Collections;
using System.Globalization;
using System.Linq.Expressions;
using System.Reflection;
using Apache.Arrow.Types;
using Skein.Data.Csv;

namespace Skein.Data.Records;

/// <summary>Stores a program's records in columns, whose types follow from the members alone. Thread-safe.</summary>
internal sealed class RecordColumns<T>
{
    // Spark gives the same precision and scale to a program's decimals.
    private const int DecimalScale = 18;
    private const decimal DecimalLimit = 1e20m;
    private const double LastTimeOfDay = 86_399.999_999;

    private readonly ParameterExpression record = Expression.Parameter(typeof(T));
    private readonly Type[] cellTypes;

    /// <exception cref="InvalidDataException">The type is not a record, or one of its members cannot be a column.</exception>
    public RecordColumns()
    {
        MemberInfo[] declared = RecordMember.Of(typeof(T));
        if (declared is [] || typeof(IEnumerable).IsAssignableFrom(typeof(T)) || RecordValues.KindOf(typeof(T)) != ValueKind.Unsupported)
        {
            throw new InvalidDataException(
                $"{RecordMember.Describe(typeof(T))} has no columns: return records, classes or structs with public properties");
        }

        RecordMember<T>[] members = RecordType<T>.Shared.Bind(declared.Select(RecordMember.ColumnOf));
        Columns = Array.ConvertAll(members, Describe);
        Signature = string.Join(", ", members.Select(static member => $"{RecordMember.Describe(member.PlainType)} {member.Name}"));
        Expression[] cells = [.. members.Select((member, at) => ReadCell(member, declared[at], Columns[at].Kind))];
        cellTypes = Array.ConvertAll(cells, static cell => cell.Type);

        ParameterExpression arrays = Expression.Parameter(typeof(Array[]));
        ParameterExpression row = Expression.Parameter(typeof(int));
        Store = Expression.Lambda<Action<T, Array[], int>>(Expression.Block(cells.Select(Assign)), record, arrays, row).Compile();

        Expression Assign(Expression cell, int at)
        {
            Expression array = Expression.Convert(Expression.ArrayIndex(arrays, Expression.Constant(at)), cell.Type.MakeArrayType());
            return Expression.Assign(Expression.ArrayAccess(array, row), cell);
        }
    }

    public ColumnSpec[] Columns { get; }

    /// <summary>The members' types and names.</summary>
    public string Signature { get; }

    /// <summary>Copies a record into one row of the arrays from <see cref="Allocate"/>.</summary>
    public Action<T, Array[], int> Store { get; }

    public Array[] Allocate(int rows) => Array.ConvertAll(cellTypes, type => Array.CreateInstance(type, rows));

    /// <summary>Returns the first rows of the arrays, without copying full ones.</summary>
    public Column[] ToColumns(Array[] arrays, int rows) =>
        [.. Columns.Zip(arrays, (spec, cells) => new Column(spec.Name, spec.Kind, cells).Slice(0, rows))];

    private static ColumnSpec Describe(RecordMember<T> member)
    {
        Type type = member.PlainType;
        if (type == typeof(decimal)) return As(ColumnKind.Text, StoredType.OfDecimal(StoredType.UsualPrecision, DecimalScale));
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

    private Expression ReadCell(RecordMember<T> member, MemberInfo declared, ColumnKind kind)
    {
        Expression value = Expression.MakeMemberAccess(record, declared);
        if (member.Type == typeof(string)) return value;
        if (member.Type == typeof(double) || member.Type == typeof(float)) return Expression.Convert(value, typeof(double));
        if (member.Type == typeof(bool)) return Expression.Convert(Expression.Convert(value, typeof(int)), typeof(double));
        if (member.Type == typeof(double?) || member.Type == typeof(float?))
        {
            return Expression.Coalesce(Expression.Convert(value, typeof(double?)), Expression.Constant(double.NaN));
        }

        if (member.PlainType == typeof(decimal)) return Apply((decimal? number) => FormatDecimal(number, member.Name), value);
        return kind switch
        {
            ColumnKind.WholeNumber => Expression.Convert(value, typeof(long?)),
            ColumnKind.Text => Apply<T, string?>(member.Text, record),
            ColumnKind.Vector => Apply<object?, double[]?>(CopyVector, value),
            // The last instant of a day, or of the calendar, must not be rounded into the next.
            ColumnKind.DateTime => Apply((T row) => Math.Min(member.Number(row), Math.BitDecrement(DateText.Max)), record),
            _ when member.PlainType == typeof(TimeOnly) => Apply((T row) => Math.Min(member.Number(row), LastTimeOfDay), record),
            _ => Apply<T, double>(member.Number, record),
        };
    }

    private static InvocationExpression Apply<TValue, TCell>(Func<TValue, TCell> convert, Expression value) =>
        Expression.Invoke(Expression.Constant(convert), Expression.Convert(value, typeof(TValue)));

    private static string? FormatDecimal(decimal? number, string column)
    {
        if (number is not { } value) return null;
        string text = decimal.Round(value, DecimalScale).ToString(CultureInfo.InvariantCulture);
        if (Math.Abs(value) < DecimalLimit) return text;
        throw new OverflowException($"'{column}' is {text}, but a stored decimal has at most 20 digits before its point: use double");
    }

    private static double[]? CopyVector(object? list) => list switch
    {
        null => null,
        IEnumerable<double> numbers => [.. numbers],
        IEnumerable<float> numbers => [.. numbers.Select(static number => (double)number)],
        _ => CellValues.ParseVector(RecordValues.TextOf(list)),
    };
}
