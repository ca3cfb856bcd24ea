namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the evaluations whose results a program leaves as they are, although it combines others, such as its training loss. Every rank
/// must get their batches whole.
/// </summary>
/// <remarks>
/// A sum over whole batches would count each sample once for each rank. So an evaluation qualifies only if its data reaches no reduction
/// and no unread code, and if the data of other loops explains every reduction.
/// </remarks>
internal static class WholeEvaluations
{
    /// <summary>Returns the places of their calls of <c>Batches</c>.</summary>
    public static HashSet<LoopCall> Find(ReviewedProgram program)
    {
        if (program.Reductions.Count == 0 || program.ReadsRank) return [];
        List<SourceLoop> passes = program.Loops.FindAll(static loop => loop.Kind == LoopKind.Batches);
        List<SourceLoop> whole = passes.FindAll(loop => !Trace(ListItems(loop)).Any(MayCombine) && !Trains(loop));
        IEnumerable<Operation> split = passes.Except(whole).SelectMany(ListItems).Concat(program.ListCalls(nameof(DistributedLoop.Batch)));
        if (whole.Count == 0 || program.Reductions.Except(Trace(split)).Any()) return [];

        // A helper's loop may be an evaluation only for some of its callers.
        IEnumerable<Operation> others = program.ListCalls(nameof(DistributedLoop.Batches)).Except(whole.Select(static loop => loop.Call));
        return [.. whole.Select(static loop => Locate(loop.Call)).Except(others.Select(Locate)).Where(static call => call.Line > 0)];

        IEnumerable<Operation> ListItems(SourceLoop loop) => program.Graph.Operations.Where(loop.IsItem);

        bool Trains(SourceLoop loop) => program.Graph.Operations.Exists(call => call.IsTraining && loop.Contains(call));

        // A decision to stop controls all later reductions, but passes no value to them.
        IEnumerable<Operation> Trace(IEnumerable<Operation> items) =>
            new Influence(program.Setup) { MayMixValues = true, EndsAt = program.LeavesTrainingLoop }.Trace(items);
    }

    /// <summary>Returns the place that the compiler passes to a call of <c>Batches</c>; its line is 0 if that is unknown.</summary>
    public static LoopCall Locate(Operation call) =>
        call.Operands[^2..] is [[{ Instruction.Text: { } member }], [{ Instruction.Constant: { } line }]] ? new(member, line) : default;

    private static bool MayCombine(Operation use)
    {
        if (use.IsReduction) return true;
        if (use is not { Called: { Name: not ("forward" or "call") } called, Callees: [] }) return false;
        return use.Calls(typeof(Delegate), nameof(Action.Invoke)) || (called.IsAbstract && ProgramCode.IsProgram(called));
    }
}
