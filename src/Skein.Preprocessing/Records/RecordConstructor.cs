using System.Diagnostics.CodeAnalysis;
using System.Reflection;

namespace Skein.Preprocessing.Records;

/// <summary>How a type is created from columns: by its longest public constructor, and then through its other settable members.</summary>
internal sealed class RecordConstructor
{
    public RecordConstructor([DynamicallyAccessedMembers(RecordMember.ResultKinds)] Type type)
    {
        MemberInfo[] all = RecordMember.Of(type);
        Method = type.GetConstructors().MaxBy(static one => one.GetParameters().Length);
        ParameterInfo[] declared = Method?.GetParameters() ?? [];
        Parameters = Array.ConvertAll(declared, parameter => (ColumnOf(parameter), parameter.ParameterType));
        Members = [.. all.Where(static member => member is PropertyInfo { SetMethod.IsPublic: true } or FieldInfo { IsInitOnly: false })
            .Where(member => !Array.Exists(declared, parameter => IsSame(member, parameter)))];
        Restricted = [.. all.Except(Members).Where(member => !Array.Exists(declared, parameter => IsSame(member, parameter)))
            .Select(static member => new RestrictedMember(member))];
        CanCreate = (Method is not null || type.IsValueType) && !type.IsAbstract;

        string ColumnOf(ParameterInfo parameter) =>
            Array.Find(all, member => IsSame(member, parameter)) is { } member ? RecordMember.ColumnOf(member) : parameter.Name ?? "";
    }

    /// <summary>The constructor; null if the type declares none, as a struct may.</summary>
    public ConstructorInfo? Method { get; }

    public (string Column, Type Type)[] Parameters { get; }

    /// <summary>The settable members that are not parameters.</summary>
    public MemberInfo[] Members { get; }

    /// <summary>The remaining members.</summary>
    public RestrictedMember[] Restricted { get; }

    public bool CanCreate { get; }

    private static bool IsSame(MemberInfo member, ParameterInfo parameter) =>
        member.Name.Equals(parameter.Name, StringComparison.OrdinalIgnoreCase);
}
