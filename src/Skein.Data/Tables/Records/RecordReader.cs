using System.Linq.Expressions;
using Skein.Data.Csv;

namespace Skein.Data.Records;

/// <summary>Creates a program's records from a table's rows, with compiled code that boxes no common type. Thread-safe.</summary>
internal sealed class RecordReader<T>
{
    private readonly List<ColumnSpec> columns = [];
    private readonly ParameterExpression cells = Expression.Parameter(typeof(MemberCells[]));
    private readonly ParameterExpression row = Expression.Parameter(typeof(int));

    /// <exception cref="InvalidDataException">The type cannot be created from columns.</exception>
    public RecordReader()
    {
        var constructor = new RecordConstructor(typeof(T));
        if (!constructor.IsUsable || RecordValues.KindOf(typeof(T)) != ValueKind.Unsupported)
        {
            throw new InvalidDataException(
                $"{Name} cannot hold a row: it needs a public constructor, with parameters or settable properties named after columns");
        }

        Expression[] arguments = Array.ConvertAll(constructor.Parameters, parameter => AddColumn(parameter.Column, parameter.Type));
        NewExpression created = constructor.Method is { } method ? Expression.New(method, arguments) : Expression.New(typeof(T));
        MemberBinding[] members = [.. constructor.Members.Select(member =>
            Expression.Bind(member, AddColumn(RecordMember.ColumnOf(member), RecordMember.TypeOf(member))))];
        Create = Expression.Lambda<Func<MemberCells[], int, T>>(Expression.MemberInit(created, members), cells, row).Compile();
    }

    /// <summary>The columns to read.</summary>
    public IReadOnlyList<ColumnSpec> Columns => columns;

    /// <summary>Creates one row's record from the cells of the <see cref="Columns"/>, or throws <see cref="MisfitException"/>.</summary>
    public Func<MemberCells[], int, T> Create { get; }

    private static string Name => RecordMember.Describe(typeof(T));

    private Expression AddColumn(string name, Type type)
    {
        Type plain = Nullable.GetUnderlyingType(type) ?? type;
        (ColumnKind kind, string method, Type[] generic) = MemberCells.FindReader(type) ?? throw new InvalidDataException(
            $"{CellText.Quote(name)} of {Name} is a {RecordMember.Describe(type)}, which cannot be read: use a number, string, bool, "
            + "enum, Guid, date, time, double[] or float[]");
        Expression column = Expression.ArrayIndex(cells, Expression.Constant(columns.Count));
        columns.Add(new(name, kind) { IsKey = type == typeof(string) });
        Expression value = Expression.Convert(Expression.Call(column, method, generic, row), type);
        if (plain == type || kind == ColumnKind.Text) return value;
        return Expression.Condition(Expression.Call(column, nameof(MemberCells.IsMissing), [], row), Expression.Default(type), value);
    }
}
