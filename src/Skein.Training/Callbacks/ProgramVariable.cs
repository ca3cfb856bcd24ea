using System.Globalization;
using System.Linq.Expressions;
using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.Callbacks;

/// <summary>A local variable, field or property of the program, which a lambda such as <c>() => best</c> names.</summary>
internal sealed record ProgramVariable(string Name, Type Type, Func<object?> Read, Action<object?> Write)
{
    /// <summary>Whether it is a number or an array of numbers, which checkpoints store as doubles.</summary>
    public bool IsNumeric => IsNumber(Type) || (Type.IsSZArray && IsNumber(Type.GetElementType()!) && Read() is not null);

    /// <exception cref="ArgumentException">The lambda is more than a variable, or the variable cannot be restored.</exception>
    public static ProgramVariable Parse(Expression<Func<object?>> variable)
    {
        ArgumentNullException.ThrowIfNull(variable);
        Expression body = variable.Body is UnaryExpression { NodeType: ExpressionType.Convert } boxed ? boxed.Operand : variable.Body;
        if (body is not MemberExpression member || member.Expression?.Type.IsValueType == true)
        {
            throw new ArgumentException($"'{body}' is not a variable: name a local variable, a field or a property", nameof(variable));
        }

        Expression owner = member.Expression ?? Expression.Constant(null);
        Func<object?> readOwner = Expression.Lambda<Func<object?>>(owner).Compile(preferInterpretation: true);
        ProgramVariable parsed = member.Member is FieldInfo field
            ? new(field.Name, member.Type, () => field.GetValue(readOwner()), value => field.SetValue(readOwner(), value))
            : OfProperty((PropertyInfo)member.Member, readOwner);

        bool isWritable = member.Member is FieldInfo or PropertyInfo { CanWrite: true };
        bool isRestoredInPlace = !member.Type.IsValueType && parsed.Read() is not (null or string or Tensor);
        bool isMissingModule = member.Type.IsAssignableTo(typeof(nn.Module)) && parsed.Read() is null;
        if (!StoredValue.CanStore(parsed.Read()?.GetType() ?? member.Type) || !(isWritable || isRestoredInPlace) || isMissingModule)
        {
            throw new ArgumentException(
                $"'{member.Member.Name}' cannot be restored: register a number, string or tensor that can be set, a module, generator, "
                + "Random or scheduler that exists, or an array, list, dictionary, tuple or object of your own that holds such values",
                nameof(variable));
        }

        return parsed;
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

    /// <summary>Restores the result of <see cref="StoredValue.Encode"/>.</summary>
    public void WriteBytes(byte[] bytes)
    {
        object? current = Read();
        object? restored = StoredValue.Decode(bytes, current, Type);
        // A struct is read as a copy.
        if (Type.IsValueType || !ReferenceEquals(restored, current)) Write(restored);
    }

    private static ProgramVariable OfProperty(PropertyInfo property, Func<object?> readOwner) =>
        new(property.Name, property.PropertyType, () => property.GetValue(readOwner()), value => property.SetValue(readOwner(), value));
}
