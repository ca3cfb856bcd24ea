using System.Diagnostics;
using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>Reads the compiled code of the program that is calling a <see cref="DistributedLoop"/>.</summary>
internal static class ProgramCode
{
    private static readonly ConditionalWeakTable<Assembly, StrongBox<bool>> UsesTorchSharp = [];

    /// <summary>Returns the program's methods on the calling thread's stack.</summary>
    public static MethodBase[] ListCallers() =>
        [.. new StackTrace().GetFrames().Select(static frame => frame.GetMethod()).OfType<MethodBase>().Where(IsProgram)];

    /// <summary>Returns whether a member belongs to an assembly that uses TorchSharp, other than this one.</summary>
    public static bool IsProgram(MemberInfo member) =>
        member.Module.Assembly != typeof(ProgramCode).Assembly && UsesTorchSharp.GetValue(member.Module.Assembly, FindTorchSharp).Value;

    /// <summary>Returns whether one of the program's iterators sets a field of another object, such as its dataset's position.</summary>
    public static bool WritesOutsideItself(object iterator)
    {
        Type type = iterator.GetType();
        if (!IsProgram(type) || type.GetMethod("MoveNext", BindingFlags.Instance | BindingFlags.NonPublic) is not { } method) return false;
        return CompiledCode.ListMembers(method)
            .Any(static use => use.Instruction == OpCodes.Stfld && !use.Member.DeclaringType!.Name.StartsWith('<'));
    }

    private static StrongBox<bool> FindTorchSharp(Assembly assembly)
    {
        string? name = typeof(Tensor).Assembly.GetName().Name;
        return new(!assembly.IsDynamic && Array.Exists(assembly.GetReferencedAssemblies(), reference => reference.Name == name));
    }
}
