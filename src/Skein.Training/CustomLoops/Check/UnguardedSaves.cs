using System.Collections;
using System.Diagnostics;
using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;
using Skein.Training.Optimizers;

namespace Skein.Training.CustomLoops.Check;

/// <summary>
/// Reads the compiled body of the program's running <c>foreach</c>, and the methods that it calls, to find a save of TorchSharp outside
/// <c>if (loop.IsMain)</c>. Under <c>skein launch --check</c>, it would replace the user's model by an untrained one.
/// </summary>
/// <remarks>The answer errs toward yes: any other condition may hold, and a call may reach any override or lambda.</remarks>
internal sealed class UnguardedSaves
{
    private const BindingFlags Declared = BindingFlags.Instance | BindingFlags.Public | BindingFlags.NonPublic | BindingFlags.DeclaredOnly;

    private static readonly MethodInfo IsMain = typeof(DistributedLoop).GetProperty(nameof(DistributedLoop.IsMain))!.GetMethod!;

    private readonly HashSet<MethodBase> called = [];

    private UnguardedSaves() { }

    /// <summary>Returns the name of such a save; null if there is none. The program's <c>foreach</c> must be on the stack.</summary>
    public static string? Find()
    {
        StackFrame[] frames =
            Array.FindAll(new StackTrace().GetFrames(), static frame => frame.GetMethod() is { } method && IsProgram(method));
        // The program's own iterators only pass the items on.
        StackFrame? owner = Array.Find(frames, static frame => !frame.GetMethod()!.DeclaringType!.IsAssignableTo(typeof(IEnumerator)));
        if (owner?.GetMethod() is not { } caller) return null;

        // A foreach is compiled to a try block, whose finally disposes the enumerator.
        int offset = owner.GetILOffset();
        ExceptionHandlingClause? block = caller.GetMethodBody()?.ExceptionHandlingClauses
            .Where(clause => clause.Flags == ExceptionHandlingClauseOptions.Finally && Contains(clause, offset))
            .MinBy(static clause => clause.TryLength);
        var code = new UnguardedSaves();
        code.Read([.. ReachableCode.ReadBody(caller).Where(instruction => block is null || Contains(block, instruction.Offset))]);
        if (code.called.Any(static method => method.DeclaringType!.IsAssignableTo(typeof(Delegate)) && method.Name == "Invoke"))
        {
            IEnumerable<Instruction> outer = frames.SelectMany(static frame => ReachableCode.ReadBody(frame.GetMethod()!));
            foreach (Instruction lambda in outer.Where(static one => one.Code == OpCodes.Ldftn)) code.Call((MethodBase)lambda.Member!);
        }

        // A save into a stream is harmless, unless that is a file.
        bool opensFile = code.called.Any(static method => method is ConstructorInfo
            ? method.DeclaringType == typeof(FileStream)
            : method is MethodInfo { ReturnType: var type } && type == typeof(FileStream) && method.Name != nameof(File.OpenRead));
        return code.called.FirstOrDefault(method => IsSave(method) && (opensFile || TakesPath(method)))?.Name;

        static bool Contains(ExceptionHandlingClause clause, int at) => at >= clause.TryOffset && at < clause.TryOffset + clause.TryLength;
    }

    private static bool IsProgram(MethodBase method) => method.DeclaringType is not null && ProgramCode.IsProgram(method);

    private static bool IsSave(MethodBase method) => method.DeclaringType!.Namespace?.Split('.')[0] == nameof(TorchSharp)
        && method.Name is "save" or "Save" or "save_state_dict" or "save_py" or "save_safetensors";

    private static bool TakesPath(MethodBase method) =>
        Array.Exists(method.GetParameters(), static one => one.ParameterType == typeof(string));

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
        if (method.DeclaringType is not { } type || !called.Add(method) || !IsProgram(method) || IsSave(method)) return;
        Read(ReachableCode.ReadBody(method));
        Type? stateMachine = method.GetCustomAttribute<StateMachineAttribute>()?.StateMachineType;
        foreach (MethodInfo step in stateMachine?.GetMethods(Declared) ?? []) Call(step);
        if (!method.IsVirtual) return;
        IEnumerable<Type> subtypes = ListTypes(type.Assembly).Where(type.IsAssignableFrom);
        foreach (MethodInfo other in subtypes.SelectMany(static one => one.GetMethods(Declared)))
        {
            if (other.Name.Split('.')[^1] == method.Name) Call(other);
        }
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
