using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>A method at one place from which it is called. A helper with two callers thus has two sets of variables.</summary>
internal sealed class Frame
{
    public Frame(MethodBase method, Operation? caller)
    {
        Flow = MethodFlow.Read(method);
        Caller = caller;
        Entry = new Operation(this, Operation.EntryIndex);
        Operations = new Operation?[Flow.Code.Length];
        for (int i = 0; i < Operations.Length; i++)
        {
            if (Flow.Successors[i] is not null) Operations[i] = new Operation(this, i) { EndOfEnteredLoop = Flow.FindEndOfEnteredLoop(i) };
        }

        foreach (Operation operation in Operations.OfType<Operation>())
        {
            operation.Operands = Array.ConvertAll(Flow.Operands[operation.Index], producers => Array.ConvertAll(producers, At));
            if (operation.Verb == "ret" && Flow.Successors[operation.Index] is []) Returns.Add(operation);
        }

        if (!method.IsStatic) Arguments.Add(new Slot(method.DeclaringType!, Entry) { Frame = this, Name = "this" });
        foreach (ParameterInfo parameter in method.GetParameters())
        {
            Arguments.Add(new Slot(parameter.ParameterType, Entry) { Frame = this, Name = parameter.Name });
        }

        foreach (LocalVariableInfo local in method.GetMethodBody()?.LocalVariables ?? [])
        {
            Locals.Add(new Slot(local.LocalType, Entry) { Frame = this, LocalIndex = local.LocalIndex });
        }
    }

    public MethodFlow Flow { get; }

    /// <summary>The call; null for the outermost method, and for a static constructor.</summary>
    public Operation? Caller { get; }

    public Operation Entry { get; }

    /// <summary>An operation for each instruction; null for an unreachable one.</summary>
    public Operation?[] Operations { get; }

    public List<Operation> Returns { get; } = [];

    public List<Slot> Arguments { get; } = [];

    public List<Slot> Locals { get; } = [];

    public Operation At(int index) => Operations[index]!;

    /// <summary>Returns whether this is a frame of a method, with any type arguments.</summary>
    public bool Runs(MethodBase method) => Flow.Method.HasSameMetadataDefinitionAs(method);

    /// <summary>Returns the operations that may run first when control reaches an instruction: its callees' entries, or itself.</summary>
    public IEnumerable<Operation> ListFirst(int index) =>
        At(index).Callees.Count == 0 ? [At(index)] : At(index).Callees.Select(static callee => callee.Entry);
}
