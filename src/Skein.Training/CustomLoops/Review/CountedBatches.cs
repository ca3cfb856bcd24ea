using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds a LINQ operator that counts the batches of a training loop, as in <c>loop.Batches(loader).Index()</c>. A job resumes in the middle
/// of a pass, where the operator would count from 0 again.
/// </summary>
/// <remarks>
/// A checkpoint is saved only after a step, so accumulation by <c>index % 4</c> stays in phase. Other remainders are left to the launcher's
/// check.
/// </remarks>
internal sealed class CountedBatches(ReviewedProgram program)
{
    private const string Remedy =
        "count the batches yourself, and begin each epoch with int index = 0; loop.ExtraState.Register(() => index);";

    /// <summary>Returns a message for each operator whose count has an <see cref="Influence"/>.</summary>
    public IEnumerable<string> FindMistakes()
    {
        foreach ((Operation call, SourceLoop loop) in ListOperators())
        {
            string name = call.Called!.Name;
            if (name is nameof(Enumerable.Take) or nameof(Enumerable.Skip))
            {
                yield return $"{Describe(call)}: apply it to the loader instead, as in loop.Batches(loader.{name}(count))";
            }
            else if (CreateInfluence().FindEffect(ListIndexUses(call, loop)) is { } effect)
            {
                yield return $"{Describe(call)}, and the training ({program.Source.Locate(effect)}) depends on its index: {Remedy}";
            }
        }
    }

    /// <summary>Returns a message for each operator whose index ends in a file.</summary>
    public IEnumerable<string> FindWritten() =>
        from counter in ListOperators()
        let output = CreateInfluence().Trace(ListIndexUses(counter.Call, counter.Loop)).FirstOrDefault(static use => use.IsFileOutput)
        where output is not null
        select $"{Describe(counter.Call)}, and a file ({program.Source.Locate(output)}) depends on its index: {Remedy}";

    /// <summary>Returns a note for each operator whose index is printed, or decides when to print.</summary>
    public IEnumerable<string> FindPrinted() =>
        from counter in ListOperators()
        where new Influence(program.Setup).Trace(ListIndexUses(counter.Call, counter.Loop)).Any(static use => use.IsOutput)
        select $"{counter.Call.Called!.Name} ({program.Source.Locate(counter.Call)}) counts from 0 again after a resume within "
            + $"its pass. For an exact output, {Remedy}";

    private static bool IsOperatorOn(Operation call, SourceLoop loop) =>
        call.Called?.DeclaringType == typeof(Enumerable) && call.Operands.Length > 0
        && call.ListObjects(0).Exists(source => source.LoopCall == loop.Call);

    private IEnumerable<(Operation Call, SourceLoop Loop)> ListOperators() =>
        from loop in program.ResumableLoops
        where loop.Kind == LoopKind.Batches
        from call in program.Graph.Operations
        where IsOperatorOn(call, loop)
        select (call, loop);

    private string Describe(Operation call) =>
        $"{call.Called!.Name} ({program.Source.Locate(call)}) would count from 0 again after a resume within an epoch";

    private Influence CreateInfluence() => new(program.Setup) { EndsAt = static operation => operation.Verb == "rem" };

    private IEnumerable<Operation> ListIndexUses(Operation call, SourceLoop loop)
    {
        if (call.Called is MethodInfo { Name: nameof(Enumerable.Index), ReturnType.GenericTypeArguments: [Type pair] })
        {
            return program.Graph.Operations.Where(use => loop.Contains(use) && use.Instruction.Member == pair.GetField("Item1"));
        }

        return from selector in call.Called!.Name == nameof(Enumerable.Select) ? call.Callees : []
               where selector.Flow.Method.GetParameters().Length == 2
               from use in selector.Arguments[^1].Readers
               select use;
    }
}
