using System.Collections;
using System.Reflection.Emit;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Gives the <c>MoveNext</c> of an async method or an iterator the control flow of its source code: it starts at the top, every
/// <c>await</c> completes at once, and the code after a <c>yield return</c> follows directly.
/// </summary>
internal sealed class StateMachine(MethodFlow flow, int initialState, int? stateLocal)
{
    /// <summary>The field that holds the item of an iterator's latest <c>yield return</c>.</summary>
    public const string CurrentField = "<>2__current";

    private const string StateField = "<>1__state";

    // The most instructions from the store of an item to the return that yields it.
    private const int YieldLength = 6;

    /// <summary>Returns null for an ordinary method.</summary>
    public static StateMachine? Find(MethodFlow flow)
    {
        if (flow.Method.Name != nameof(IEnumerator.MoveNext)) return null;
        int load = Array.FindIndex(flow.Code, static instruction => instruction.Member?.Name == StateField);
        if (load < 0) return null;
        bool isIterator = typeof(IEnumerator).IsAssignableFrom(flow.Method.DeclaringType);
        return new StateMachine(flow, isIterator ? 0 : -1, flow.Verbs[load + 1] == "stloc" ? flow.Code[load + 1].Local : null);
    }

    /// <summary>Returns the successors of an instruction that suspends or resumes the method; null for any other.</summary>
    public int[]? FindSuccessors(int index)
    {
        Instruction instruction = flow.Code[index];
        if (instruction.Member?.Name is "AwaitUnsafeOnCompleted" or "AwaitOnCompleted") return [];
        if (flow.Verbs[index] is "ret" or "leave") return IsYield(index) ? [index + 1] : null;
        if (instruction.Code.FlowControl != FlowControl.Cond_Branch) return null;

        int[][] operands = flow.Operands[index];
        // A constant may be only the first known arm of a conditional expression.
        if (flow.Code[operands[0][0]].Constant is not null || Evaluate(operands[0]) is not { } left) return null;
        if (instruction.Cases is { } cases) return [left >= 0 && left < cases.Length ? flow.IndexOf(cases[left]) : index + 1];
        if ((operands.Length == 1 ? 0 : Evaluate(operands[1])) is not { } right) return null;
        return [IsTaken(index, left, right) ? flow.IndexOf(instruction.Target!.Value) : index + 1];
    }

    private bool IsYield(int index)
    {
        for (int before = index - 1; before >= Math.Max(0, index - YieldLength); before--)
        {
            if (flow.Verbs[before] is "ret" or "leave") return false;
            if (flow.Code[before].Member?.Name == CurrentField) return initialState == 0;
        }

        return false;
    }

    private bool IsTaken(int index, int left, int right)
    {
        bool isUnsigned = flow.Code[index].Code.Name!.Contains(".un", StringComparison.Ordinal);
        int order = isUnsigned ? ((uint)left).CompareTo((uint)right) : left.CompareTo(right);
        return flow.Verbs[index] switch
        {
            "brfalse" or "beq" => order == 0,
            "blt" => order < 0,
            "ble" => order <= 0,
            "bgt" => order > 0,
            "bge" => order >= 0,
            _ => order != 0,
        };
    }

    // Returns a value that depends only on the initial state; otherwise null.
    private int? Evaluate(int[] producers)
    {
        if (producers is not [int index]) return null;
        Instruction instruction = flow.Code[index];
        return flow.Verbs[index] switch
        {
            "ldloc" when instruction.Local == stateLocal => initialState,
            "ldfld" when instruction.Member!.Name == StateField => initialState,
            "sub" => Evaluate(flow.Operands[index][0]) - Evaluate(flow.Operands[index][1]),
            _ => instruction.Constant,
        };
    }
}
