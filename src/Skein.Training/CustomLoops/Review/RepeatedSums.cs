using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>Finds a <c>Sum</c> of a value that already covers all ranks, which would multiply it by their number.</summary>
internal static class RepeatedSums
{
    /// <summary>Returns a message for each call.</summary>
    public static IEnumerable<string> FindMistakes(ReviewedProgram program)
    {
        if (program.ReadsRank) yield break;
        Dictionary<Operation, Operation> ofGathered = ListGatheredValues(program);
        foreach (Operation sum in program.Reductions.Where(static call => call.CallsLoop(nameof(DistributedLoop.Sum))))
        {
            Operation? gather = sum.Operands[^1] is [var value] ? ofGathered.GetValueOrDefault(value) : null;
            if ((FindReduction(sum.Operands[^1], depth: 0) ?? gather) is not { } first) continue;
            yield return $"loop.Sum ({program.Source.Locate(sum)}) gets a value from loop.{first.Called!.Name} "
                + $"({program.Source.Locate(first)}), which already covers all ranks: use that value without a second loop.Sum";
        }
    }

    /// <summary>Returns the operations that depend on gathered rows, but on no rank's own, each with its call of <c>Gather</c>.</summary>
    private static Dictionary<Operation, Operation> ListGatheredValues(ReviewedProgram program)
    {
        Dictionary<Operation, Operation> found = [];
        List<Operation> gathers = program.ListCalls(nameof(DistributedLoop.Gather));
        if (gathers.Count == 0) return found;
        var sums = new LocalSums(program);
        IEnumerable<Operation> batches = program.Loops.Where(static loop => loop.Kind == LoopKind.Batches).SelectMany(program.ListItems);
        HashSet<Operation> local = [.. sums.Trace(batches.Concat(program.ListCalls(nameof(DistributedLoop.Batch))), mayMixValues: true)];
        foreach (Operation gather in gathers)
        {
            var influence = new Influence(program.Setup) { EndsAt = use => use != gather && (use.IsReduction || IsNoValue(use)) };
            foreach (Operation use in influence.Trace([gather]).Except(local)) found.TryAdd(use, gather);
        }

        return found;

        bool IsNoValue(Operation use) => use.IsTraining || program.LeavesTrainingLoop(use);
    }

    // Follows a value back through copies and conversions, as long as it has only one possible source.
    private static Operation? FindReduction(Operation[] sources, int depth)
    {
        const int MaxDepth = 12;
        if (sources is not [var source] || depth == MaxDepth) return null;
        if (source.CallsLoop(nameof(DistributedLoop.Sum)) || source.CallsLoop(nameof(DistributedLoop.Mean))) return source;
        bool converts = source.Verb == "conv" || LocalSums.ReadsNumber(source) || source.Calls(typeof(Tensor), "detach");
        if (converts) return FindReduction(source.Operands[0], depth + 1);
        bool loadsVariable = source is { Verb: "ldloc" or "ldfld", Reads: [{ IsContents: false }] };
        return loadsVariable ? FindReduction(ListReachingSources(source), depth + 1) : null;
    }

    private static Operation[] ListReachingSources(Operation load)
    {
        Slot slot = load.Reads[0];
        return [.. slot.Writes.Where(Reaches).SelectMany(static write => write.Sources)];

        bool Reaches(Write write) =>
            Operation.Walk(write.Operation.Next, next => next.Writes.Exists(other => other.Slot == slot)).Contains(load);
    }
}
