namespace Skein.Training.CustomLoops.Review;

/// <summary>Why every rank gets the whole batches of an evaluation.</summary>
internal enum WholeEvaluation
{
    /// <summary>The program combines other results, such as its training loss, but leaves this evaluation's as they are.</summary>
    Uncombined,

    /// <summary>It passes a sum of the batches' means to <c>Mean</c>, which is exact only if all batches are split alike.</summary>
    Averaged,
}

/// <summary>Finds the evaluations whose results would be wrong if their batches were split, in a program that has reductions.</summary>
/// <remarks>
/// A reduction must know whether its value covers whole batches. So an evaluation counts as uncombined only if its data reaches no
/// reduction and no unread code, and if the data of other loops explains every reduction. It counts as averaged only if its own reductions
/// are exactly those that can run before the next pass.
/// </remarks>
internal sealed class WholeEvaluations(ReviewedProgram program)
{
    private readonly List<SourceLoop> passes = program.Loops.FindAll(static loop => loop.Kind == LoopKind.Batches);

    /// <summary>Returns the places of their calls of <c>Batches</c>.</summary>
    public Dictionary<LoopCall, WholeEvaluation> Find()
    {
        if (program.Reductions.Count == 0 || program.ReadsRank) return [];
        List<SourceLoop> evaluations = passes.FindAll(loop => !program.MayTrain(loop));
        List<SourceLoop> uncombined = evaluations.FindAll(loop => !Trace(program.ListItems(loop)).Any(MayCombine));
        if (!ExplainReductions(passes.Except(uncombined))) uncombined.Clear();
        List<SourceLoop> averaged = evaluations.FindAll(IsAveraged);

        Dictionary<LoopCall, WholeEvaluation> found = [];
        foreach (IGrouping<LoopCall, Operation> place in program.ListCalls(nameof(DistributedLoop.Batches)).GroupBy(Locate))
        {
            if (place.Key.Line == 0) continue;
            // A helper's loop may be such an evaluation only for some of its callers.
            if (place.All(call => uncombined.Exists(loop => loop.Call == call))) found[place.Key] = WholeEvaluation.Uncombined;
            else if (place.All(call => averaged.Exists(loop => loop.Call == call))) found[place.Key] = WholeEvaluation.Averaged;
        }

        return found;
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

    private bool ExplainReductions(IEnumerable<SourceLoop> split)
    {
        IEnumerable<Operation> batches = split.SelectMany(program.ListItems).Concat(program.ListCalls(nameof(DistributedLoop.Batch)));
        return !program.Reductions.Except(Trace(batches)).Any();
    }

    private bool IsAveraged(SourceLoop loop)
    {
        var sums = new LocalSums(program);
        IEnumerable<Operation> usesOfMeans = sums.List(loop).Where(static sum => !sum.AddsSamples).SelectMany(static sum => sum.Uses);
        if (!sums.Trace(usesOfMeans).Any(static use => use.CallsLoop(nameof(DistributedLoop.Mean)))) return false;

        HashSet<Operation> following = Operation.Walk([loop.Head], next => next.CallsLoop(nameof(DistributedLoop.Batch))
            || passes.Exists(other => other.Head == next && other.Head != loop.Head));
        HashSet<Operation> own = [.. Trace(program.ListItems(loop)).Where(static use => use.IsReduction)];
        return own.SetEquals(following.Where(static next => next.IsReduction));
    }

    // A decision to stop controls all later reductions, but passes no value to them.
    private IEnumerable<Operation> Trace(IEnumerable<Operation> batches) =>
        new Influence(program.Setup) { MayMixValues = true, EndsAt = program.LeavesTrainingLoop }.Trace(batches);
}
