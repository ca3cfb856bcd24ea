using System.Diagnostics;
using System.Reflection;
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

    private static StrongBox<bool> FindTorchSharp(Assembly assembly)
    {
        string? name = typeof(Tensor).Assembly.GetName().Name;
        return new(!assembly.IsDynamic && Array.Exists(assembly.GetReferencedAssemblies(), reference => reference.Name == name));
    }
}
