using System.Reflection;
using System.Reflection.Emit;
using System.Runtime.CompilerServices;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// The control flow of one method, and the instructions that compute each instruction's operands. Instructions are identified by their
/// indices. Exceptions are left out: a <c>throw</c> has no successor, and handlers are unreachable.
/// </summary>
internal sealed class MethodFlow
{
    private static readonly ConditionalWeakTable<MethodBase, MethodFlow> Known = [];

    private readonly Dictionary<int, int> indexOfOffset = [];
    private readonly StateMachine? machine;

    private MethodFlow(MethodBase method)
    {
        Method = method;
        Code = [.. CompiledCode.ListInstructions(method)];
        Verbs = new string[Code.Length];
        Operands = new int[Code.Length][][];
        Successors = new int[Code.Length][];
        for (int i = 0; i < Code.Length; i++)
        {
            indexOfOffset[Code[i].Offset] = i;
            Verbs[i] = Code[i].Code.Name!.Split('.')[0];
        }

        machine = StateMachine.Find(this);
        if (Code.Length > 0) SimulateStack();
    }

    public MethodBase Method { get; }

    public Instruction[] Code { get; }

    /// <summary>The instructions' names without their suffixes, such as <c>ldloc</c> for <c>ldloc.s</c>.</summary>
    public string[] Verbs { get; }

    /// <summary>For each operand of a reachable instruction, the instructions that may have pushed it.</summary>
    public int[][][] Operands { get; }

    /// <summary>The instructions that may run next. Null for an unreachable instruction.</summary>
    public int[]?[] Successors { get; }

    public BranchRegions Regions => field ??= new(this);

    /// <exception cref="NotSupportedException">The method calls a function pointer.</exception>
    public static MethodFlow Read(MethodBase method) => Known.GetValue(method, static method => new MethodFlow(method));

    public int IndexOf(int offset) => indexOfOffset[offset];

    /// <summary>
    /// If an instruction enters a loop, returns the loop's last instruction. C# puts a loop's condition after its body, and jumps there.
    /// </summary>
    public int? FindEndOfEnteredLoop(int index)
    {
        if (Verbs[index] != "br" || Code[index].Target <= Code[index].Offset) return null;
        int body = Code[index + 1].Offset;
        int end = Array.FindLastIndex(Code, instruction => instruction.Target == body);
        return end >= IndexOf(Code[index].Target!.Value) && Code[end].Code.FlowControl == FlowControl.Cond_Branch ? end : null;
    }

    private void SimulateStack()
    {
        var stacks = new Dictionary<int, int[][]> { [0] = [] };
        List<int> pending = [0];
        while (pending.Count > 0)
        {
            int index = pending[^1];
            pending.RemoveAt(pending.Count - 1);
            int[][] stack = Execute(index, stacks[index]);
            int[] successors = machine?.FindSuccessors(index) ?? ListSuccessors(index);
            Successors[index] = successors;
            foreach (int next in successors)
            {
                if (stacks.TryAdd(next, [.. stack]) || TryMerge(stacks[next], stack)) pending.Add(next);
            }
        }
    }

    // Returns whether the known stack has changed.
    private static bool TryMerge(int[][] known, int[][] stack)
    {
        bool hasChanged = false;
        for (int i = 0; i < known.Length; i++)
        {
            int[] merged = [.. known[i].Union(stack[i])];
            hasChanged |= merged.Length > known[i].Length;
            known[i] = merged;
        }

        return hasChanged;
    }

    private int[][] Execute(int index, int[][] stack)
    {
        if (Verbs[index] == "dup")
        {
            Operands[index] = [];
            return [.. stack, stack[^1]];
        }

        int remaining = Verbs[index] is "ret" or "leave" ? 0 : stack.Length - CountOperands(Code[index]);
        Operands[index] = stack[remaining..];
        return HasResult(Code[index]) ? [.. stack[..remaining], [index]] : stack[..remaining];
    }

    private static int CountOperands(Instruction instruction)
    {
        StackBehaviour popped = instruction.Code.StackBehaviourPop;
        if (popped == StackBehaviour.Pop0) return 0;
        // The names list the operands, as in Popref_popi_pop1.
        if (popped != StackBehaviour.Varpop) return popped.ToString().Split('_').Length;
        if (instruction.Member is not MethodBase callee) throw new NotSupportedException("the method calls a function pointer");
        bool hasReceiver = !callee.IsStatic && instruction.Code != OpCodes.Newobj;
        return callee.GetParameters().Length + (hasReceiver ? 1 : 0);
    }

    private static bool HasResult(Instruction instruction) => instruction.Code.StackBehaviourPush switch
    {
        StackBehaviour.Push0 => false,
        StackBehaviour.Varpush => instruction.Member is MethodInfo callee && callee.ReturnType != typeof(void),
        _ => true,
    };

    private int[] ListSuccessors(int index)
    {
        Instruction instruction = Code[index];
        if (instruction.Cases is { } cases) return [index + 1, .. cases.Select(IndexOf)];
        return instruction.Code.FlowControl switch
        {
            FlowControl.Return or FlowControl.Throw => [],
            FlowControl.Branch => [IndexOf(instruction.Target!.Value)],
            FlowControl.Cond_Branch => [index + 1, IndexOf(instruction.Target!.Value)],
            _ => [index + 1],
        };
    }
}
