namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Recognizes a flag that passes a <c>break</c> on to an outer loop, as in <c>stop = true; break;</c> and then <c>if (stop) break;</c>. No
/// later iteration sees its value, so a resume loses nothing.
/// </summary>
internal static class StopFlags
{
    /// <summary>Returns whether an operation is a branch that leaves a loop for good, given the constant of a write.</summary>
    public static bool EndsLoop(Operation branch, Write write, SourceLoop loop)
    {
        if (branch is not { Verb: "brtrue" or "brfalse", Operands: [[var tested]] } || !Reads(tested, write.Slot)) return false;
        if (write.Sources is not [{ Instruction.Constant: { } value }]) return false;
        bool jumps = (branch.Verb == "brtrue") == (value != 0);
        IEnumerable<Operation> taken = branch.Next.Where(next => IsTarget(next) == jumps);
        return !Operation.Walk(taken).Contains(loop.Head);

        bool IsTarget(Operation next) => next.FindCallIn(branch.Frame)?.Instruction.Offset == branch.Instruction.Target;
    }

    private static bool Reads(Operation load, Slot slot) => load.Reads.Contains(slot) || load.SkipCopy().Reads.Contains(slot);
}
