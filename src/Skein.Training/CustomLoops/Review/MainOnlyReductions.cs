namespace Skein.Training.CustomLoops.Review;

/// <summary>Finds a <c>Mean</c>, <c>Sum</c> or <c>Gather</c> that only the main rank calls, which would end the job in training.</summary>
internal static class MainOnlyReductions
{
    /// <summary>Returns a message for each call.</summary>
    public static IEnumerable<string> FindMistakes(ReviewedProgram program)
    {
        if (program.ReadsRank) yield break;
        foreach (Operation branch in program.Graph.Operations.Where(TestsIsMain))
        {
            Operation[][] sides = [.. branch.Next.Select(ListReductions).Where(static side => side is not [])];
            // A further condition may keep every rank from the call, and a rank that skips a step may skip its metrics too.
            HashSet<Operation> direct = Operation.Walk(branch.Next, static next => next.IsBranch || next.IsTraining);
            if (sides is not [var calls] || Array.Find(calls, direct.Contains) is not { } call) continue;
            yield return $"only some ranks call loop.{call.Called!.Name} ({program.Source.Locate(call)}), because it depends on "
                + $"loop.IsMain: call it before that condition, as in var all = loop.{call.Called.Name}(value); "
                + "if (loop.IsMain) Console.WriteLine(all);";

            Operation[] ListReductions(Operation start) =>
                [.. Operation.Walk([start], next => !branch.Controls(next)).Where(next => next.IsReduction && branch.Controls(next))];
        }
    }

    public static bool TestsIsMain(Operation branch) =>
        branch is { Verb: "brtrue" or "brfalse", Operands: [[var tested]] } && tested.SkipCopy().CallsLoop("get_IsMain");
}
