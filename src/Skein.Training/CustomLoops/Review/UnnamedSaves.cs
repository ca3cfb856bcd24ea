namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds two calls of <c>loop.Save</c> in a row that name no model, in a program with several models. Both write the first model, so the
/// other one's training would be lost.
/// </summary>
internal static class UnnamedSaves
{
    /// <summary>Returns a message for each such pair.</summary>
    public static IEnumerable<string> FindMistakes(ReviewedProgram program)
    {
        if (!program.ListCalls(nameof(DistributedLoop.Add)).Exists(call => AddsOtherModel(program, call))) yield break;
        List<Operation> saves = program.ListCalls(nameof(DistributedLoop.Save));
        saves.RemoveAll(static call => call.Operands[^1] is not [{ Verb: "ldnull" }]);
        foreach (Operation first in saves)
        {
            HashSet<Operation> following = Operation.Walk(first.Next, static next => next.IsBranch || next.IsStep || next.CallsTorch);
            if (saves.Find(save => save != first && following.Contains(save)) is not { } second) continue;
            yield return $"loop.Save ({program.Source.Locate(first)}) and loop.Save ({program.Source.Locate(second)}) both write the "
                + "first of the loop's models: name the model in each call, as in loop.Save(path, generator);";
        }
    }

    private static bool AddsOtherModel(ReviewedProgram program, Operation add)
    {
        IEnumerable<Operation> creations = program.Graph.Operations.Where(LoopSetup.CreatesLoop);
        return add.ListObjects(1) is [_, ..] added && !creations.SelectMany(static call => call.ListObjects(0)).Intersect(added).Any();
    }
}
