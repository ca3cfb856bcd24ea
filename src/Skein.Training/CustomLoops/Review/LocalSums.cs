using System.Reflection;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>A variable to which a pass adds a value of each batch.</summary>
/// <param name="Write">The addition.</param>
/// <param name="Uses">The operations that read the variable after the pass.</param>
/// <param name="AddsSamples">Whether the terms are sums over samples, instead of means.</param>
internal sealed record LocalSum(Write Write, List<Operation> Uses, bool AddsSamples);

/// <summary>Follows the values that come from this rank's part of a batch, and finds the variables that add them up.</summary>
internal sealed class LocalSums(ReviewedProgram program)
{
    private const double MinHugeLoss = 1000;

    private readonly List<Operation> steps = program.Graph.Operations.FindAll(static operation => operation.IsStep);

    /// <summary>Returns the operations that read a number from a tensor of some batches.</summary>
    public List<Operation> ListNumbers(IEnumerable<Operation> batches) => [.. TraceData(batches).Where(ReadsNumber)];

    /// <summary>Enumerates the operations that depend on some numbers, up to those that are the same on all ranks.</summary>
    /// <param name="numbers">The numbers.</param>
    /// <param name="mayMixValues">See <see cref="Influence.MayMixValues"/>.</param>
    public IEnumerable<Operation> Trace(IEnumerable<Operation> numbers, bool mayMixValues = false) =>
        new Influence(program.Setup) { EndsAt = EndsLocality, MayMixValues = mayMixValues }.Trace(numbers);

    /// <summary>
    /// Like <see cref="Trace"/> for one batch's number, but leaves out a guard against divergence, such as <c>if (loss > 1e6) break</c>.
    /// A healthy run passes it on every rank.
    /// </summary>
    public IEnumerable<Operation> TraceBeyondGuards(Operation number)
    {
        var copies = new Influence(program.Setup) { EndsAt = use => use != number && use.Verb is not ("conv" or "ldloc") };
        HashSet<Operation> guards = [.. copies.Trace([number]).Where(ExceedsHugeLimit)];
        var influence = new Influence(program.Setup) { EndsAt = use => guards.Contains(use) || EndsLocality(use) };
        return influence.Trace([number]).Where(use => !guards.Contains(use));
    }

    /// <summary>Like <see cref="Trace"/>, but follows only values, and no decisions.</summary>
    /// <param name="batches">The values.</param>
    /// <param name="endsAt">Selects further operations that are reached, but pass nothing on.</param>
    public HashSet<Operation> TraceData(IEnumerable<Operation> batches, Func<Operation, bool>? endsAt = null)
    {
        var influence = new Influence(program.Setup) { EndsAt = use => use.IsBranch || EndsLocality(use) || endsAt?.Invoke(use) == true };
        return [.. influence.Trace(batches).Where(static operation => !IsLoopCall(operation))];
    }

    /// <summary>Returns the operations that read a number from this rank's part of a loop's batch, or that part's size.</summary>
    public Operation[] ListNumbersAndSizes(SourceLoop loop)
    {
        HashSet<Operation> data = TraceData(program.ListItems(loop));
        return [.. data.Where(ReadsNumber), .. ListSizes(loop, data)];
    }

    /// <summary>Enumerates the sums of a pass.</summary>
    public IEnumerable<LocalSum> List(SourceLoop loop)
    {
        HashSet<Operation> data = TraceData(program.ListItems(loop));
        Operation[] sizes = ListSizes(loop, data);
        Operation[] numbers = [.. data.Where(ReadsNumber)];
        HashSet<Operation> local = [.. Trace([.. numbers, .. sizes]).Where(static operation => !IsLoopCall(operation))];
        HashSet<Operation> ofSamples = TraceProducts([.. sizes, .. numbers.Where(ReadsSum)]);
        foreach (Write write in program.Graph.Slots.Where(slot => !loop.Contains(slot.Origin)).SelectMany(static slot => slot.Writes))
        {
            HashSet<Operation> terms = write.Slot.Type.IsAssignableTo(typeof(Tensor)) ? data : local;
            if (!loop.Contains(write.Operation) || !Array.Exists(write.Sources, terms.Contains)) continue;
            bool adds = write.Kind == WriteKind.Update || new Dependencies(loop, write.Sources, followsConditions: false).Reads(write.Slot);
            if (!adds || IsOfModel(write) || !IsCarried(write.Slot, loop)) continue;
            yield return new LocalSum(write, ListLaterUses(write.Slot, loop), Array.Exists(write.Sources, ofSamples.Contains));
        }
    }

    /// <summary>Returns the operations that read, after a pass, a variable that holds a value of only its last batch.</summary>
    public List<Operation> ListUsesOfLastBatch(SourceLoop loop)
    {
        HashSet<Operation> data = TraceData(program.ListItems(loop));
        Slot[] sums = [.. List(loop).Select(static sum => sum.Write.Slot)];
        return [.. program.Graph.Slots.Where(HoldsLastValue).SelectMany(slot => ListLaterUses(slot, loop))];

        bool HoldsLastValue(Slot slot) => !slot.IsContents && !loop.Contains(slot.Origin) && slot.Writes.Exists(StoresBatch);

        // A running mean such as total / count is also replaced in each batch.
        bool StoresBatch(Write write) => loop.Contains(write.Operation) && Array.Exists(write.Sources, data.Contains)
            && !Array.Exists(sums, new Dependencies(loop, write.Sources, followsConditions: false).Reads);
    }

    public static bool ReadsNumber(Operation operation) => operation.CallsTorch
        && operation.Called!.Name is "item" or "data" or "op_Explicit" or "ToDouble" or "ToSingle" or "ToInt32" or "ToInt64" or "ToBoolean";

    /// <summary>Returns whether a call of <c>Batches</c> or <c>Batch</c> may split its batches along another dimension than 0.</summary>
    public static bool NamesDimension(Operation call) => call.FindArgument("dimension") is [{ Called: ConstructorInfo }];

    /// <summary>Returns whether an operation is <c>input.shape[0]</c> or <c>input.size(0)</c>.</summary>
    public static bool IsBatchSize(Operation operation) => operation.Operands is [[var tensor], [{ Instruction.Constant: 0 }]]
        && (operation.Calls(typeof(Tensor), "size") || (operation.Verb == "ldelem" && tensor.Calls(typeof(Tensor), "get_shape")));

    private static Operation[] ListSizes(SourceLoop loop, HashSet<Operation> data) =>
        NamesDimension(loop.Call) ? [] : [.. data.Where(use => IsBatchSize(use) || CountsSamples(use, loop))];

    // The compiler negates a comparison of floating-point numbers by its unordered opposite.
    private static bool ExceedsHugeLimit(Operation comparison) => comparison.Operands is [_, [{ Instruction.Real: >= MinHugeLoss }]]
        && (comparison.Instruction.Code.Name!.Contains(".un", StringComparison.Ordinal)
            ? comparison.Verb is "ble" or "blt" or "clt"
            : comparison.Verb is "bgt" or "bge" or "cgt");

    private static bool ReadsSum(Operation number) => number.Operands[0] is [{ Called.Name: "sum" }];

    // As in batch.Count, for a list of samples. A list of tensors holds the batch's columns instead.
    private static bool CountsSamples(Operation operation, SourceLoop loop)
    {
        if (operation is not ({ Called.Name: "get_Count" } or { Verb: "ldlen" })) return false;
        bool isOfBatch = operation.Operands[0] is [{ Reads: [{ Writes: [{ Sources: [var item] }] }] }] && loop.IsItem(item);
        return isOfBatch && !operation.Operands[0][0].Reads[0].Type.IsAssignableTo(typeof(IEnumerable<Tensor>));
    }

    // The results of these calls are the same on all ranks.
    private static bool IsLoopCall(Operation operation) =>
        operation.Called?.DeclaringType == typeof(DistributedLoop) && !operation.CallsLoop(nameof(DistributedLoop.Batch));

    // Unlike a sum, input = input.to(device) reads a value of the same iteration.
    private static bool IsCarried(Slot slot, SourceLoop loop) => Operation
        .Walk(loop.Starts, next => next == loop.Head || next.Writes.Exists(write => write.Slot == slot && write.Kind == WriteKind.Replace))
        .Any(use => use.Reads.Contains(slot));

    private static List<Operation> ListLaterUses(Slot slot, SourceLoop loop)
    {
        HashSet<Operation> later = Operation.Walk([loop.Head], operation => operation == slot.Origin
            || (!loop.Contains(operation) && operation.Writes.Exists(write => write.Slot == slot && write.Kind == WriteKind.Replace)));
        return slot.Readers.FindAll(use => !loop.Contains(use) && later.Contains(use));
    }

    // The values that grow with the number of samples, such as a mean loss times the batch's size.
    private HashSet<Operation> TraceProducts(Operation[] counts)
    {
        var influence = new Influence(program.Setup) { EndsAt = EndsProduct };
        return [.. influence.Trace(counts).Where(use => !EndsProduct(use))];

        bool EndsProduct(Operation use) => (use.CallsTorch || use.IsBranch || use.Verb == "div") && !counts.Contains(use);
    }

    // The loop keeps the models equal, and handles a step that only some ranks skip.
    private bool EndsLocality(Operation operation) => IsLoopCall(operation) || SkipsStep(operation) || operation.Writes.Exists(IsOfModel);

    private bool IsOfModel(Write write) => write.Slot.IsContents && program.Setup.IsTrained(write.Slot.Owner!);

    private bool SkipsStep(Operation branch) => branch.IsBranch && !program.LeavesTrainingLoop(branch) && steps.Exists(branch.Controls);
}
