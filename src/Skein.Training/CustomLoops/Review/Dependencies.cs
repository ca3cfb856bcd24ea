using System.Diagnostics;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops.Review;

/// <summary>What can make a value differ between the iterations of a loop.</summary>
internal enum Variation
{
    None,

    /// <summary>Only the epoch or the step, which a resume restores.</summary>
    Index,

    /// <summary>The data, the model, random numbers, or an earlier iteration.</summary>
    Data,
}

/// <summary>The operations inside a loop on which some values depend, through data or through conditions: a backward slice.</summary>
internal sealed class Dependencies
{
    private readonly SourceLoop loop;
    private readonly bool hasMetShape;

    public Dependencies(SourceLoop loop, IEnumerable<Operation> results, bool followsConditions = true)
        : this(loop, results, followsConditions, stopsAtShapes: false)
    {
    }

    private Dependencies(SourceLoop loop, IEnumerable<Operation> results, bool followsConditions, bool stopsAtShapes)
    {
        this.loop = loop;
        var pending = new Stack<Operation>(results);
        while (pending.TryPop(out Operation? operation))
        {
            if (stopsAtShapes && (operation.Calls(typeof(Tensor), "get_shape") || operation.Calls(typeof(Tensor), "size")))
            {
                hasMetShape = true;
                continue;
            }

            if (!loop.Contains(operation) || !Operations.Add(operation)) continue;
            // A new tuple or object has no inputs, but its fields get the operands.
            IEnumerable<Operation> inputs = operation.Inputs;
            if (operation.Called?.IsConstructor == true) inputs = operation.Operands.SelectMany(static operand => operand);
            foreach (Operation input in inputs) pending.Push(input);
            foreach (Write write in operation.Reads.SelectMany(static slot => slot.Writes).Where(write => loop.Contains(write.Operation)))
            {
                foreach (Operation source in write.Sources) pending.Push(source);
            }

            foreach (Operation condition in followsConditions ? loop.ListConditions(operation) : []) pending.Push(condition);
        }
    }

    public HashSet<Operation> Operations { get; } = [];

    public bool UsesClock => Operations.Any(static operation => operation.Called?.DeclaringType is { } type
        && (type == typeof(Stopwatch) || type == typeof(DateTime) || type == typeof(DateTimeOffset) || type == typeof(Environment)));

    /// <summary>Whether a value depends on a tensor, a random number or a result of the loop.</summary>
    public bool UsesData => Operations.Any(IsData);

    /// <summary>Whether a value is compared by size, and not by a remainder or only for equality.</summary>
    public bool UsesOrder => !Operations.Any(static operation => operation.Verb == "rem") && Operations.Any(static operation =>
        operation.Verb is "blt" or "ble" or "bgt" or "bge" or "clt" || operation.Instruction.Code.Name == "cgt");

    /// <summary>Returns whether a value varies only with the shapes of tensors.</summary>
    public static bool IsOfShapes(SourceLoop loop, Operation result)
    {
        var dependencies = new Dependencies(loop, [result], followsConditions: false, stopsAtShapes: true);
        return dependencies.hasMetShape && dependencies.FindVariation() == Variation.None;
    }

    public bool Reads(Slot slot) => slot.Readers.Exists(Operations.Contains);

    public Variation FindVariation()
    {
        if (UsesData) return Variation.Data;
        bool usesItem = Operations.Any(loop.IsItem);
        if (usesItem && loop.Kind == LoopKind.Batches) return Variation.Data;
        if (Operations.SelectMany(static operation => operation.Reads).Distinct().Any(DependsOnItself)) return Variation.Data;
        return usesItem ? Variation.Index : Variation.None;
    }

    private static bool IsData(Operation operation)
    {
        Type? type = operation.Called?.DeclaringType;
        bool isProperty = operation.Called?.Name is "get_IsMain" or "get_Rank" or "get_WorldSize" or "get_training";
        return !isProperty && (operation.CallsTorch || type == typeof(Random) || type == typeof(DistributedLoop));
    }

    private bool DependsOnItself(Slot slot) =>
        slot.Writes.Exists(write => loop.Contains(write.Operation) && new Dependencies(loop, write.Sources).Reads(slot));
}
