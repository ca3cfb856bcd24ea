using System.Globalization;
using System.Linq.Expressions;
using System.Reflection;

namespace Skein.Training.Callbacks;

/// <summary>A local variable, field or property of the program, which a lambda such as <c>() => best</c> names.</summary>
internal sealed record ProgramVariable(string Name, Type Type, Func<object?> Read, Action<object> Write)
{
    /// <exception cref="ArgumentException">The lambda is more than a variable, or the variable cannot be restored.</exception>
    public static ProgramVariable Parse(Expression<Func<object?>> variable)
    {
        ArgumentNullException.ThrowIfNull(variable);
        Expression body = variable.Body is UnaryExpression { NodeType: ExpressionType.Convert } boxed ? boxed.Operand : variable.Body;
        if (body is not MemberExpression member || member.Expression?.Type.IsValueType == true)
        {
            throw new ArgumentException($"'{body}' is not a variable: name a local variable, a field or a property", nameof(variable));
        }

        bool isWritable = member.Member is FieldInfo or PropertyInfo { CanWrite: true };
        if (!IsNumber(member.Type.GetElementType() ?? member.Type) || !(isWritable || member.Type.IsSZArray))
        {
            throw new ArgumentException(
                $"'{member.Member.Name}' must be a number or a bool that can be set, or an array of those: register a tensor, a module "
                + "or a generator with a name instead",
                nameof(variable));
        }

        Expression owner = member.Expression ?? Expression.Constant(null);
        Func<object?> readOwner = Expression.Lambda<Func<object?>>(owner).Compile(preferInterpretation: true);
        return member.Member is FieldInfo field
            ? new(field.Name, member.Type, () => field.GetValue(readOwner()), value => field.SetValue(readOwner(), value))
            : OfProperty((PropertyInfo)member.Member, readOwner);
    }

    /// <summary>Returns whether a double can hold the values of a type; those of a long up to 2^53.</summary>
    public static bool IsNumber(Type type) =>
        type == typeof(double) || type == typeof(float) || type == typeof(int) || type == typeof(long) || type == typeof(bool);

    /// <summary>Returns the value, or the elements of an array.</summary>
    public double[] ReadNumbers()
    {
        IEnumerable<object?> values = Type.IsArray ? (Read() as Array)?.Cast<object?>() ?? [] : [Read()];
        return [.. values.Select(static value => Convert.ToDouble(value, CultureInfo.InvariantCulture))];
    }

    /// <summary>Sets the value, or the elements of an array in place.</summary>
    public void WriteNumbers(double[] numbers)
    {
        Type type = Type.GetElementType() ?? Type;
        object[] values = Array.ConvertAll(numbers, number => Convert.ChangeType(number, type, CultureInfo.InvariantCulture));
        if (!Type.IsArray) Write(values[0]);
        else if (Read() is Array array) Array.Copy(values, array, values.Length);
    }

    private static ProgramVariable OfProperty(PropertyInfo property, Func<object?> readOwner) =>
        new(property.Name, property.PropertyType, () => property.GetValue(readOwner()), value => property.SetValue(readOwner(), value));
}
