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
    /// <summary>Returns a message for each operator whose count has an <see cref="Influence"/>.</summary>
    public IEnumerable<string> FindMistakes()
    {
        foreach (SourceLoop loop in program.ResumableLoops.Where(static loop => loop.Kind == LoopKind.Batches))
        {
            foreach (Operation call in program.Graph.Operations.Where(call => IsOperatorOn(call, loop)))
            {
                string name = call.Called!.Name;
                string problem = $"{name} ({program.Source.Locate(call)}) would count from 0 again after a resume within an epoch";
                if (name is nameof(Enumerable.Take) or nameof(Enumerable.Skip))
                {
                    yield return $"{problem}: apply it to the loader instead, as in loop.Batches(loader.{name}(count))";
                }
                else if (FindEffectOfIndex(call, loop) is { } effect)
                {
                    yield return $"{problem}, and the training ({program.Source.Locate(effect)}) depends on its index: count the batches "
                        + "yourself, and begin each epoch with int index = 0; loop.ExtraState.Register(() => index);";
                }
            }
        }
    }

    private static bool IsOperatorOn(Operation call, SourceLoop loop) =>
        call.Called?.DeclaringType == typeof(Enumerable) && call.Operands.Length > 0
        && call.ListObjects(0).Exists(source => source.LoopCall == loop.Call);

    private Operation? FindEffectOfIndex(Operation call, SourceLoop loop)
    {
        var influence = new Influence(program.Setup) { EndsAt = static operation => operation.Verb == "rem" };
        return influence.FindEffect(ListIndexUses(call, loop));
    }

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
