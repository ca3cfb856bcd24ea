using System.Diagnostics.CodeAnalysis;
using System.Reflection;

namespace Skein.Preprocessing.Records;

/// <summary>
/// A public member without a public setter. As in Entity Framework, it is set through its private setter or its backing field. The type
/// may also compute it, so it takes a column only if one has its name.
/// </summary>
internal sealed class RestrictedMember(MemberInfo member)
{
    private const BindingFlags Declared = BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.Instance | BindingFlags.DeclaredOnly;

    public string Column { get; } = RecordMember.ColumnOf(member);

    public Type Type { get; } = RecordMember.TypeOf(member);

    /// <summary>The property or field that takes the value; null if the member is computed, or its field was trimmed.</summary>
    public MemberInfo? Target { get; } = member is PropertyInfo property ? FindTarget(property) : member;

    public bool IsAutoProperty => member is PropertyInfo { GetMethod: { } getter } && getter.IsDefined(typeof(CompilerGeneratedAttribute));

    [UnconditionalSuppressMessage("Trimming", "IL2075", Justification = "A member whose target was trimmed is refused by name.")]
    private static MemberInfo? FindTarget(PropertyInfo property)
    {
        string name = property.Name;
        string camelCase = char.ToLowerInvariant(name[0]) + name[1..];
        string[] fields = [$"<{name}>k__BackingField", $"_{camelCase}", $"_{name}", $"m_{camelCase}", camelCase];
        // Only the type that declares a private setter shows it.
        for (Type? type = property.DeclaringType; type is not null; type = type.BaseType)
        {
            if (type.GetProperty(name, Declared) is { CanWrite: true } own && own.PropertyType == property.PropertyType) return own;
            foreach (string candidate in fields)
            {
                if (type.GetField(candidate, Declared) is { } field && field.FieldType == property.PropertyType) return field;
            }
        }

        return null;
    }
}
