namespace Skein.Training.CustomLoops.Review;

/// <summary>How a loop over <c>Batches</c> gives every rank the whole batches of an evaluation.</summary>
internal enum WholeEvaluation
{
    /// <summary>No <c>Sum</c> or <c>Gather</c> gets its results. The reductions ignore it, since a mean of equal values is exact.</summary>
    Unsummed,

    /// <summary>The same, for a loop that also trains. Only a pass that seems to be an evaluation is whole.</summary>
    UnsummedUnlessTraining,

    /// <summary>The reductions that follow it return this rank's value.</summary>
    Summed,
}

/// <summary>
/// Finds the evaluations whose results would be wrong if their batches were split, in a program that has reductions. The program either
/// leaves those results as they are, or passes a sum of the batches' means to <c>Mean</c>, which is exact only if all batches are alike.
/// </summary>
/// <remarks>
/// A sum must know whether its value covers whole batches. So an evaluation counts as unsummed only if its data reaches no sum and no
/// unread code, and if the data of other loops explains every sum. It counts as summed only if its own reductions are exactly those that
/// can run before the next pass.
/// </remarks>
internal sealed class WholeEvaluations(ReviewedProgram program)
{
    private readonly List<SourceLoop> passes = program.Loops.FindAll(static loop => loop.Kind == LoopKind.Batches);

    /// <summary>Returns the places of their calls of <c>Batches</c>.</summary>
    public Dictionary<LoopCall, WholeEvaluation> Find()
    {
        if (program.Reductions.Count == 0 || program.ReadsRank) return [];
        List<SourceLoop> candidates = passes.FindAll(loop => !program.ResumableLoops.Contains(loop));
        List<SourceLoop> unsummed = candidates.FindAll(IsUnsummed);
        if (!ExplainSums(passes.Except(unsummed))) unsummed.Clear();

        Dictionary<LoopCall, WholeEvaluation> found = [];
        foreach (IGrouping<LoopCall, Operation> place in program.ListCalls(nameof(DistributedLoop.Batches)).GroupBy(Locate))
        {
            // A helper's loop may be such an evaluation only for some of its callers.
            WholeEvaluation?[] kinds = [.. place.Select(call => Classify(candidates.Find(loop => loop.Call == call))).Distinct()];
            if (place.Key.Line > 0 && kinds is [{ } kind]) found[place.Key] = kind;
        }

        return found;

        WholeEvaluation? Classify(SourceLoop? loop)
        {
            if (loop is null) return null;
            bool mayTrain = program.MayTrain(loop);
            if (unsummed.Contains(loop)) return mayTrain ? WholeEvaluation.UnsummedUnlessTraining : WholeEvaluation.Unsummed;
            return !mayTrain && AveragesMeans(loop) && OwnsFollowingReductions(loop) ? WholeEvaluation.Summed : null;
        }
    }

    /// <summary>Returns the place that the compiler passes to a call of <c>Batches</c>; its line is 0 if that is unknown.</summary>
    public static LoopCall Locate(Operation call) =>
        call.Operands[^2..] is [[{ Instruction.Text: { } member }], [{ Instruction.Constant: { } line }]] ? new(member, line) : default;

    private static bool IsMean(Operation use) => use.CallsLoop(nameof(DistributedLoop.Mean));

    private static bool MaySum(Operation use)
    {
        if (use.IsReduction) return !IsMean(use);
        if (use is not { Called: { Name: not ("forward" or "call") } called, Callees: [] }) return false;
        return use.Calls(typeof(Delegate), nameof(Action.Invoke)) || (called.IsAbstract && ProgramCode.IsProgram(called));
    }

    // Any other mean, such as that of an accuracy, is exact on split batches, which are faster.
    private bool IsUnsummed(SourceLoop loop)
    {
        Operation[] uses = [.. Trace(program.ListItems(loop))];
        return !Array.Exists(uses, MaySum) && (!Array.Exists(uses, IsMean) || AveragesMeans(loop));
    }

    private bool ExplainSums(IEnumerable<SourceLoop> split)
    {
        IEnumerable<Operation> batches = split.SelectMany(program.ListItems).Concat(program.ListCalls(nameof(DistributedLoop.Batch)));
        return program.Reductions.Except(Trace(batches)).All(IsMean);
    }

    private bool AveragesMeans(SourceLoop loop)
    {
        var sums = new LocalSums(program);
        return sums.Trace(sums.List(loop).Where(static sum => !sum.AddsSamples).SelectMany(static sum => sum.Uses)).Any(IsMean);
    }

    private bool OwnsFollowingReductions(SourceLoop loop)
    {
        HashSet<Operation> following = Operation.Walk([loop.Head], next => next.CallsLoop(nameof(DistributedLoop.Batch))
            || passes.Exists(other => other.Head == next && other.Head != loop.Head));
        HashSet<Operation> own = [.. Trace(program.ListItems(loop)).Where(static use => use.IsReduction)];
        return own.SetEquals(following.Where(static next => next.IsReduction));
    }

    // A decision to stop controls all later reductions, but passes no value to them.
    private IEnumerable<Operation> Trace(IEnumerable<Operation> batches) =>
        new Influence(program.Setup) { MayMixValues = true, EndsAt = program.LeavesTrainingLoop }.Trace(batches);
}
