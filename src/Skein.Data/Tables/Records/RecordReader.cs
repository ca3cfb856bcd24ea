using System.Collections;
using System.Linq.Expressions;
using Skein.Preprocessing.Records;

namespace Skein.Data.Tables.Records;

/// <summary>Creates a program's records from a table's rows, with compiled code that boxes no common type. Thread-safe.</summary>
/// <remarks>
/// <para>A floating-point member takes the nearest value, and a <c>decimal</c> takes 15 digits of a stored float. A <c>DateTime</c> with a
/// time zone is in UTC. A member with a private setter or a backing field is filled if the table has its column. Otherwise a warning names
/// it.</para>
/// <para>A map reads cells with a unit into numeric members, in the main unit of the column's first 1,000 values. Any other text makes a
/// bad row. It reads <c>20150102</c>, <c>201501022100</c> and <c>20150102210000</c> into members that are dates.</para>
/// </remarks>
internal sealed class RecordReader<T>
{
    private readonly List<ColumnSpec> columns = [];
    private readonly ParameterExpression cells = Expression.Parameter(typeof(MemberCells[]));
    private readonly ParameterExpression row = Expression.Parameter(typeof(int));

    /// <param name="hasColumn">Whether the table has a column, which decides about members without a public setter.</param>
    /// <exception cref="InvalidDataException">The type cannot be created from columns.</exception>
    public RecordReader(Func<string, bool> hasColumn)
    {
        bool isCollection = typeof(IEnumerable).IsAssignableFrom(typeof(T)) && typeof(T).Namespace?.Split('.')[0] == nameof(System);
        if (isCollection || typeof(IDictionary).IsAssignableFrom(typeof(T)) || typeof(T) == typeof(System.Data.DataRow))
        {
            throw new InvalidDataException(
                $"{Name} cannot hold a row: declare a record with only the columns that the function reads, and set "
                + "MapOptions.KeepColumns to copy all columns to the output");
        }

        var constructor = new RecordConstructor(typeof(T));
        RestrictedMember[] restricted = [.. constructor.Restricted.Where(member => member.Target is not null && hasColumn(member.Column))];
        bool takesColumns = constructor.Parameters.Length + constructor.Members.Length + restricted.Length > 0;
        if (!constructor.CanCreate || !takesColumns || RecordValues.KindOf(typeof(T)) != ValueKind.Unsupported)
        {
            throw new InvalidDataException(
                $"{Name} cannot hold a row: it needs a public constructor, with parameters or settable properties named after columns");
        }

        Unread = [.. constructor.Restricted.Except(restricted)
            .Where(member => hasColumn(member.Column) || (member.Target is not null && MemberCells.FindReader(member.Type) is not null))
            .Select(static member => member.Column)];
        Expression[] arguments = Array.ConvertAll(constructor.Parameters, parameter => AddColumn(parameter.Column, parameter.Type));
        NewExpression created = constructor.Method is { } method ? Expression.New(method, arguments) : Expression.New(typeof(T));
        MemberBinding[] members = [.. constructor.Members.Select(member =>
            Expression.Bind(member, AddColumn(RecordMember.ColumnOf(member), RecordMember.TypeOf(member))))];
        Expression record = SetRestricted(Expression.MemberInit(created, members), restricted);
        Create = Expression.Lambda<Func<MemberCells[], int, T>>(record, cells, row).Compile();
    }

    /// <summary>The members without a public setter that lack a column, or have one but cannot be set.</summary>
    public string[] Unread { get; }

    /// <summary>The columns to read.</summary>
    public IReadOnlyList<ColumnSpec> Columns => columns;

    /// <summary>Creates one row's record from the cells of the <see cref="Columns"/>, or throws <see cref="MisfitException"/>.</summary>
    public Func<MemberCells[], int, T> Create { get; }

    private static string Name => RecordMember.Describe(typeof(T));

    // An expression cannot assign a read-only field, so these go through reflection.
    private Expression SetRestricted(MemberInitExpression record, RestrictedMember[] members)
    {
        if (members is []) return record;
        ParameterExpression boxed = Expression.Variable(typeof(object));
        List<Expression> steps = [Expression.Assign(boxed, Expression.Convert(record, typeof(object)))];
        foreach (RestrictedMember member in members)
        {
            Action<object, object?> set = (target, value) => RecordMember.Set(member.Target!, target, value);
            Expression cell = Expression.Convert(AddColumn(member.Column, member.Type), typeof(object));
            steps.Add(Expression.Invoke(Expression.Constant(set), boxed, cell));
        }

        steps.Add(Expression.Convert(boxed, typeof(T)));
        return Expression.Block([boxed], steps);
    }

    private Expression AddColumn(string name, Type type)
    {
        Type plain = Nullable.GetUnderlyingType(type) ?? type;
        (ColumnKind kind, string method, Type[] generic) = MemberCells.FindReader(type) ?? throw new InvalidDataException(
            $"{CellText.Quote(name)} of {Name} is a {RecordMember.Describe(type)}, which cannot be read: use a number, string, bool, "
            + "enum, Guid, date, time, or an array or List of numbers");
        Expression column = Expression.ArrayIndex(cells, Expression.Constant(columns.Count));
        columns.Add(new(name, kind) { IsKey = type == typeof(string) });
        Expression value = Expression.Convert(Expression.Call(column, method, generic, row), type);
        if (plain == type || kind == ColumnKind.Text) return value;
        bool holdsNaN = method is nameof(MemberCells.ReadNumber) or nameof(MemberCells.ReadFloat);
        Expression isNull = Expression.Call(column, holdsNaN ? nameof(MemberCells.IsNull) : nameof(MemberCells.IsMissing), [], row);
        return Expression.Condition(isNull, Expression.Default(type), value);
    }
}
