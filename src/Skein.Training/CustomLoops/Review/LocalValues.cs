using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds the numbers that cover only this rank's part of the batches, and that the program takes for those of the whole data. Such a number
/// is a mistake if it decides when to save or to stop, or sets the learning rate. So is a sum that ends in a file, and a printed sum over
/// an evaluation. A printed sum over a training pass only gets a note, because nothing that lasts depends on it.
/// </summary>
/// <remarks>A program that reads <c>Rank</c> may work for each rank on purpose, and is left alone.</remarks>
internal sealed class LocalValues(ReviewedProgram program, IReadOnlySet<LoopCall> wholeEvaluations)
{
    private const string OfThisRank = "covers only this rank's part of each batch";

    private readonly List<Operation> steps = program.Graph.Operations.FindAll(static operation => operation.IsStep);
    private readonly List<string> mistakes = [];
    private readonly List<string> notes = [];
    private readonly HashSet<string> reported = [];

    /// <summary>Returns a message for each mistake, and one for each printed sum.</summary>
    public (List<string> Mistakes, List<string> Notes) Find()
    {
        if (program.ReadsRank) return ([], []);
        // Without any reduction in the program, every rank gets the whole batches of an evaluation.
        bool splitsEvaluations = program.Reductions.Count > 0;
        List<Operation> numbers = ListNumbers(TraceData(program.ListCalls(nameof(DistributedLoop.Batch))));
        foreach (SourceLoop loop in program.Loops.Where(static loop => loop.Kind == LoopKind.Batches))
        {
            if (wholeEvaluations.Contains(WholeEvaluations.Locate(loop.Call))) continue;
            bool mayTrain = steps.Exists(loop.Contains);
            bool isAlwaysSplit = splitsEvaluations || program.ResumableLoops.Contains(loop);
            if (!isAlwaysSplit && !mayTrain) continue;
            HashSet<Operation> data = TraceData(program.Graph.Operations.Where(loop.IsItem));
            if (isAlwaysSplit) numbers.AddRange(ListNumbers(data));
            foreach (LocalSum sum in ListSums(loop, data)) JudgeSum(sum, loop, mayTrain, isAlwaysSplit);
        }

        // A sum's name says more than the place of one of its terms.
        if (mistakes.Count == 0) JudgeNumbers(numbers);
        return (mistakes, notes);
    }

    private static List<Operation> ListNumbers(IEnumerable<Operation> operations) =>
    [
        .. operations.Where(static operation => operation.CallsTorch && operation.Called!.Name is "item" or "data" or "op_Explicit"
            or "ToDouble" or "ToSingle" or "ToInt32" or "ToInt64" or "ToBoolean"),
    ];

    // As in input.shape[0] or input.size(0).
    private static bool IsBatchSize(Operation operation) => operation.Operands is [[var tensor], [{ Instruction.Constant: 0 }]]
        && (operation.Calls(typeof(Tensor), "size") || (operation.Verb == "ldelem" && tensor.Calls(typeof(Tensor), "get_shape")));

    private static bool ReadsSum(Operation number) => number.Operands[0] is [{ Called.Name: "sum" }];

    // The results of these calls are the same on all ranks.
    private static bool IsLoopCall(Operation operation) =>
        operation.Called?.DeclaringType == typeof(DistributedLoop) && !operation.CallsLoop(nameof(DistributedLoop.Batch));

    private static bool IsDecision(Operation operation) =>
        operation.SavesModel || operation.IsSchedulerStep || (operation.CallsTorch && operation.Called!.Name == "set_LearningRate");

    private static string Advise(string? name, Type type, bool addsSamples)
    {
        if (name is null || !type.IsPrimitive)
        {
            return "on every rank, first pass a mean to loop.Mean, a sum or a count of samples to loop.Sum, and rows to loop.Gather";
        }

        if (type == typeof(int) || type == typeof(long))
        {
            return $"after that loop, write {name} = ({(type == typeof(int) ? "int" : "long")})loop.Sum({name});";
        }

        string cast = type == typeof(float) ? "(float)" : "";
        return addsSamples
            ? $"after that loop, write {name} = {cast}loop.Sum({name});"
            : $"after that loop, write {name} = {cast}loop.Mean({name}); if it adds up the batches' means, or else use loop.Sum";
    }

    private HashSet<Operation> TraceData(IEnumerable<Operation> items)
    {
        var influence = new Influence(program.Setup) { EndsAt = operation => operation.IsBranch || EndsLocality(operation) };
        HashSet<Operation> data = [.. influence.Trace(items)];
        data.RemoveWhere(IsLoopCall);
        return data;
    }

    private IEnumerable<Operation> TraceNumbers(IEnumerable<Operation> numbers, bool mayMixValues = false) =>
        new Influence(program.Setup) { EndsAt = EndsLocality, MayMixValues = mayMixValues }.Trace(numbers);

    // The loop keeps the models equal, and handles a step that only some ranks skip.
    private bool EndsLocality(Operation operation) => IsLoopCall(operation) || SkipsStep(operation) || operation.Writes.Exists(IsOfModel);

    private bool IsOfModel(Write write) => write.Slot.IsContents && program.Setup.IsTrained(write.Slot.Owner!);

    private bool SkipsStep(Operation branch)
    {
        if (!branch.IsBranch || program.LeavesTrainingLoop(branch)) return false;
        HashSet<int> region = branch.Frame.Flow.Regions.Find(branch.Index);
        return steps.Exists(step => step.FindCallIn(branch.Frame) is { } call && region.Contains(call.Index));
    }

    /// <summary>Enumerates a pass's writes that add a value of the current batch to a variable from outside the pass.</summary>
    private IEnumerable<LocalSum> ListSums(SourceLoop loop, HashSet<Operation> data)
    {
        bool namesDimension = loop.Call.FindArgument("dimension") is [{ Called: ConstructorInfo }];
        Operation[] sizes = namesDimension ? [] : [.. data.Where(IsBatchSize)];
        List<Operation> numbers = ListNumbers(data);
        HashSet<Operation> local = [.. TraceNumbers([.. numbers, .. sizes]).Where(operation => !IsLoopCall(operation))];
        HashSet<Operation> ofSamples = TraceProducts([.. sizes, .. numbers.Where(ReadsSum)]);
        foreach (Write write in program.Graph.Slots.Where(slot => !loop.Contains(slot.Origin)).SelectMany(static slot => slot.Writes))
        {
            HashSet<Operation> terms = write.Slot.Type.IsAssignableTo(typeof(Tensor)) ? data : local;
            if (!loop.Contains(write.Operation) || !Array.Exists(write.Sources, terms.Contains)) continue;
            bool adds = write.Kind == WriteKind.Update || new Dependencies(loop, write.Sources, followsConditions: false).Reads(write.Slot);
            if (adds && !IsOfModel(write)) yield return new LocalSum(write, AddsSamples: Array.Exists(write.Sources, ofSamples.Contains));
        }
    }

    // The values that grow with the number of samples, such as a mean loss times the batch's size.
    private HashSet<Operation> TraceProducts(Operation[] counts)
    {
        var influence = new Influence(program.Setup) { EndsAt = use => EndsProduct(use) && !counts.Contains(use) };
        return [.. influence.Trace(counts).Where(use => !EndsProduct(use) || counts.Contains(use))];

        static bool EndsProduct(Operation use) => use.CallsTorch || use.IsBranch || use.Verb == "div";
    }

    private void JudgeSum(LocalSum sum, SourceLoop loop, bool mayTrain, bool isAlwaysSplit)
    {
        Slot slot = sum.Write.Slot;
        HashSet<Operation> later = Operation.Walk([loop.Head], operation => operation == slot.Origin
            || (!loop.Contains(operation) && operation.Writes.Exists(write => write.Slot == slot && write.Kind == WriteKind.Replace)));
        List<Operation> uses = slot.Readers.FindAll(use => !loop.Contains(use) && later.Contains(use));
        if (TraceNumbers(uses, mayMixValues: true).Any(static use => use.IsReduction)) return;
        if (SourceVariable.Find(program, slot, loop) is not { } variable) return;

        string subject = $"{variable.Description} ({program.Source.Locate(sum.Write.Operation)}) {OfThisRank}";
        string advice = Advise(variable.SourceName, variable.Slot.Type, sum.AddsSamples);
        if (isAlwaysSplit && FindLastingUse(uses, static use => IsDecision(use) || use.IsFileOutput) is { } decision)
        {
            if (reported.Add(subject)) mistakes.Add($"{subject}, but {decision} depends on it: {advice}");
        }
        else if (TraceNumbers(uses).FirstOrDefault(static use => use.IsOutput) is { } output && reported.Add(subject))
        {
            (mayTrain ? notes : mistakes).Add($"{subject}, and so does its output at {program.Source.Locate(output)}: {advice}");
        }
    }

    private void JudgeNumbers(List<Operation> numbers)
    {
        foreach (Operation number in numbers)
        {
            if (FindLastingUse([number], IsDecision) is not { } decision) continue;
            mistakes.Add($"the number that is read at {program.Source.Locate(number)} {OfThisRank}, but {decision} depends on it: combine "
                + "it on every rank, as in loop.Mean(loss.ToDouble()) for a mean, or loop.Sum(correct) for a sum");
            return;
        }
    }

    /// <summary>Describes the nearest use of some results that lasts or ends the training; returns null if there is none.</summary>
    private string? FindLastingUse(IEnumerable<Operation> sources, Func<Operation, bool> lasts)
    {
        if (TraceNumbers(sources).FirstOrDefault(use => lasts(use) || program.LeavesTrainingLoop(use)) is not { } found) return null;
        return $"{(found.IsBranch ? "the end of the loop" : Influence.Describe(found))} ({program.Source.Locate(found)})";
    }

    /// <summary>A write that adds to a variable, and whether its terms are sums over samples instead of means.</summary>
    private sealed record LocalSum(Write Write, bool AddsSamples);
}
