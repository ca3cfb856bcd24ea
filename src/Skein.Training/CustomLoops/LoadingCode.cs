using System.Reflection;
using System.Runtime.CompilerServices;
using System.Text.RegularExpressions;
using Skein.Training.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Reads the code that loads a batch, TorchVision's transforms included, for draws from torch's generator. A trial would not do, because a
/// dataset may augment only a few of its samples. Wherever the code leaves a doubt, it may draw.
/// </summary>
/// <remarks>A library that does not use TorchSharp, such as an image decoder, cannot draw, and is not read.</remarks>
internal static partial class LoadingCode
{
    private const BindingFlags Members = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic;

    /// <summary>Returns whether some functions, or the code that they call, may draw.</summary>
    public static bool MayDraw(params Delegate[] functions)
    {
        try
        {
            return FindDraw(functions);
        }
        catch (Exception error) when (error is not OutOfMemoryException)
        {
            // Reading a static field or a collection runs the program's code, which the training itself may never need.
            return true;
        }
    }

    private static bool FindDraw(Delegate[] functions)
    {
        List<object> roots = [.. functions];
        HashSet<FieldInfo> statics = [];
        HashSet<MethodBase> overrides = [];
        while (roots.Count <= ReachableCode.MaxElements)
        {
            var code = ReachableCode.Find(roots, overrides, ProgramCode.IsProgram);
            HashSet<MemberInfo> used = [.. code.ListMembers()];
            if (used.Any(IsRandom) || used.Any(IsLateBound) || code.Objects.Any(IsRandomObject)) return true;

            // ReachableCode follows neither static fields nor the objects that the code itself creates.
            int known = statics.Count + overrides.Count;
            overrides.UnionWith(used.OfType<ConstructorInfo>().SelectMany(ListOverrides));
            foreach (FieldInfo field in used.OfType<FieldInfo>().Where(HoldsStaticObject).Where(statics.Add))
            {
                if (field.GetValue(null) is { } value) roots.Add(value);
            }

            if (statics.Count + overrides.Count == known) return used.Any(member => IsUnresolved(member, code));
        }

        return true;
    }

    // A new layer draws its weights.
    private static bool IsRandom(MemberInfo member) => member is MethodBase && member.Module.Assembly == typeof(Tensor).Assembly
        && (member.DeclaringType == typeof(nn) || member.DeclaringType == typeof(nn.init) || RandomName().IsMatch(member.Name));

    // As with dynamic and reflection, whose targets the code does not name.
    private static bool IsLateBound(MemberInfo member) =>
        member.DeclaringType?.IsAssignableTo(typeof(CallSite)) == true
        || (member.DeclaringType == typeof(MethodBase) && member.Name == nameof(MethodBase.Invoke));

    // A module may have dropout.
    private static bool IsRandomObject(object target) => target is nn.Module || (target is Delegate function && IsRandom(function.Method));

    // Its object may be in a container that was not opened, such as a Lazy. A field of its type is only null, as for no transform.
    private static bool IsUnresolved(MemberInfo member, ReachableCode code)
    {
        if (member is not MethodInfo { IsAbstract: true, DeclaringType: { } type }) return false;
        if (!ProgramCode.IsProgram(member) && member.Name is not ("call" or "forward")) return false;
        if (code.Bodies.Keys.Any(method => !method.IsAbstract && method.Name.Split('.')[^1] == member.Name)) return false;
        return !code.ListMembers().OfType<FieldInfo>().Any(field => field.FieldType.IsAssignableTo(type) && ProgramCode.IsProgram(field));
    }

    private static bool HoldsStaticObject(FieldInfo field) =>
        field is { IsStatic: true, FieldType.IsValueType: false } && ProgramCode.IsProgram(field);

    private static IEnumerable<MethodBase> ListOverrides(ConstructorInfo constructor) =>
        constructor.DeclaringType!.GetMethods(Members).Where(static method => method.IsVirtual);

    [GeneratedRegex(
        "^(rand|bernoulli|binomial|cauchy|exponential|geometric|manual_seed|multinomial|uniform)|^((log_)?normal_?|poisson|r?sample)$"
        + "|dropout|fractional_max_pool|gumbel|rrelu")]
    private static partial Regex RandomName();
}
