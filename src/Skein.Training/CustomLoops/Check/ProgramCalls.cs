using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using Skein.Training.Optimizers;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// The calls that a part of the compiled program can make under the check, directly or through its own methods. That excludes the code
/// under <c>if (loop.IsMain)</c>.
/// </summary>
/// <remarks>The answer errs toward yes: any other condition may hold, and a call may reach any override or lambda.</remarks>
internal sealed class ProgramCalls
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private static readonly MethodInfo IsMain = typeof(DistributedLoop).GetProperty(nameof(DistributedLoop.IsMain))!.GetMethod!;

    private readonly HashSet<MethodBase> called = [];

    private ProgramCalls() { }

    /// <summary>The methods and constructors, of the program and of its libraries.</summary>
    public IReadOnlySet<MethodBase> Methods => called;

    /// <summary>Reads a method, such as the entry point of the whole program.</summary>
    public static ProgramCalls ReadMethod(MethodBase method)
    {
        var calls = new ProgramCalls();
        calls.Call(method);
        return calls;
    }

    /// <summary>Reads some instructions, such as the body of a loop.</summary>
    /// <param name="body">The instructions.</param>
    /// <param name="skipped">The methods whose own calls do not count.</param>
    public static ProgramCalls ReadBlock(Instruction[] body, IEnumerable<MethodBase> skipped)
    {
        var calls = new ProgramCalls();
        calls.called.UnionWith(skipped);
        calls.Read(body);
        return calls;
    }

    /// <summary>Returns whether a method belongs to the user's code, which is read.</summary>
    public static bool IsProgram(MethodBase method)
    {
        if (method.DeclaringType is null || !ReachableCode.IsCustom(method)) return false;
        Assembly assembly = method.Module.Assembly;
        if (assembly.GetName().Name is "TorchVision" or "TorchAudio") return false;
        return assembly == Assembly.GetEntryAssembly() || ProgramCode.IsProgram(method);
    }

    private static bool EndsFlow(Instruction instruction) =>
        instruction.Code.FlowControl is FlowControl.Branch or FlowControl.Return or FlowControl.Throw;

    private static IEnumerable<Type> ListTypes(Assembly assembly)
    {
        try
        {
            return assembly.GetTypes();
        }
        catch (ReflectionTypeLoadException error)
        {
            // A type that cannot be loaded cannot run either.
            return error.Types.OfType<Type>();
        }
    }

    private void Call(MethodBase method)
    {
        if (method.DeclaringType is not { } type || !called.Add(method) || !IsProgram(method)) return;
        Read(ReachableCode.ReadBody(method));
        if (type.TypeInitializer is { } initializer) Call(initializer);
        Type? stateMachine = method.GetCustomAttribute<StateMachineAttribute>()?.StateMachineType;
        foreach (MethodInfo step in stateMachine?.GetMethods(Declared) ?? []) Call(step);
        if (method is ConstructorInfo) CallOverrides(type);
        if (!method.IsVirtual) return;
        IEnumerable<Type> subtypes = ListTypes(type.Assembly).Where(type.IsAssignableFrom);
        foreach (MethodInfo other in subtypes.SelectMany(static one => one.GetMethods(Declared)))
        {
            if (other.Name.Split('.')[^1] == method.Name) Call(other);
        }
    }

    // A library may call these.
    private void CallOverrides(Type type)
    {
        foreach (MethodInfo method in type.GetMethods(Declared).Where(static method => method.IsVirtual)) Call(method);
    }

    /// <summary>Follows every path through some instructions on which <c>IsMain</c> is false.</summary>
    private void Read(Instruction[] body)
    {
        Dictionary<int, int> indexAt = body.Index().ToDictionary(static entry => entry.Item.Offset, static entry => entry.Index);
        HashSet<int?> targets = [.. body.Select(static instruction => instruction.Target)];

        // A state is an instruction, and the Boolean on top of the stack if that is known. No jump names a handler or a switch's case.
        IEnumerable<int> entries = indexAt.Values.Where(i => i == 0 || (EndsFlow(body[i - 1]) && !targets.Contains(body[i].Offset)));
        Stack<(int Index, bool? Top)> pending = new(entries.Select(static index => (index, (bool?)null)));
        HashSet<(int, bool?)> seen = [];
        while (pending.TryPop(out (int Index, bool? Top) state))
        {
            if (state.Index >= body.Length || !seen.Add(state)) continue;
            Instruction instruction = body[state.Index];
            if (instruction.Member is MethodBase method) Call(method);
            bool? jumps = instruction.Code.Name!.Split('.')[0] switch
            {
                "brtrue" => state.Top,
                "brfalse" => !state.Top,
                _ => EndsFlow(instruction) ? true : null,
            };
            bool? top = ComputeTop(body, state.Index, state.Top);
            if (jumps != true) pending.Push((state.Index + 1, top));
            if (jumps != false && instruction.Target is { } target && indexAt.TryGetValue(target, out int next)) pending.Push((next, top));
        }
    }

    /// <summary>Returns the Boolean on top of the stack after an instruction. A debug build negates and stores its conditions.</summary>
    private static bool? ComputeTop(Instruction[] body, int index, bool? before)
    {
        Instruction instruction = body[index];
        Instruction previous = body.ElementAtOrDefault(index - 1);
        Instruction next = body.ElementAtOrDefault(index + 1);
        if (IsMain.Equals(instruction.Member)) return false;
        return instruction.Code.Name switch
        {
            "ldc.i4.0" => next.Code == OpCodes.Ceq ? before : false,
            "ldc.i4.1" => true,
            "ceq" when previous.Code == OpCodes.Ldc_I4_0 => !before,
            "br" or "br.s" => before,
            _ => PassesThrough(instruction, next) || PassesThrough(previous, instruction) ? before : null,
        };

        static bool PassesThrough(Instruction store, Instruction load) => store.Local is not null && store.Local == load.Local
            && store.Code.Name!.StartsWith("st", StringComparison.Ordinal) && load.Code.Name!.Split('.')[0] == "ldloc";
    }
}
