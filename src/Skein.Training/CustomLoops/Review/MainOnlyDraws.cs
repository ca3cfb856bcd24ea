using System.Reflection;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds a seeded <see cref="Random"/> that only the main rank advances, and that later orders or creates the batches. The ranks would then
/// have different batches, which ends the job in training. The launcher's check cannot see that, because it skips the main rank's code.
/// </summary>
internal static class MainOnlyDraws
{
    /// <summary>Returns a message for each generator.</summary>
    public static IEnumerable<string> FindMistakes(ReviewedProgram program)
    {
        if (program.ReadsRank) yield break;
        List<Operation> branches = program.Graph.Operations.FindAll(MainOnlyReductions.TestsIsMain);
        foreach (Slot generator in program.Graph.Slots.Where(IsSeededRandom))
        {
            // A variable that gets a new generator may do so before each use.
            if (program.Graph.Slots.Any(variable => variable.Values.Count > 1 && variable.Values.Contains(generator.Owner!))) continue;
            ILookup<bool, Operation> draws = generator.Writes.Select(static write => write.Operation).ToLookup(DependsOnMain);
            // The other ranks may draw as many numbers in an else branch.
            bool hasOneSide = branches.TrueForAll(branch => branch.Next.Count(side => Reaches(branch, side, draws[true])) <= 1);
            if (draws[true].FirstOrDefault() is not { } ofMain || !hasOneSide) continue;
            IEnumerable<Operation> later = Operation.Walk(draws[true], next => next == generator.Origin).Intersect(draws[false]);
            var influence = new Influence(program.Setup) { MayMixValues = true, EndsAt = static use => use.IsTraining || SplitsData(use) };
            if (influence.Trace(later.SelectMany(ListResults)).FirstOrDefault(SplitsData) is not { } split) continue;
            yield return $"only the main rank draws from a Random at {program.Source.Locate(ofMain)}, and the batches "
                + $"({program.Source.Locate(split)}) depend on its later numbers, so the ranks would get different ones: give the code "
                + "under if (loop.IsMain) its own new Random(epoch)";
        }

        bool DependsOnMain(Operation draw) => branches.Exists(branch => branch.Controls(draw));
    }

    private static bool IsSeededRandom(Slot slot) =>
        slot is { IsContents: true, Owner.Origin: { Called: ConstructorInfo, Operands.Length: 1 } } && slot.Owner.Is<Random>();

    // Shuffle returns nothing, but changes its argument.
    private static IEnumerable<Operation> ListResults(Operation draw) =>
        draw.Called!.Name == nameof(Random.Shuffle) ? draw.ListObjects(1).SelectMany(static items => items.Contents.Readers) : [draw];

    private static bool SplitsData(Operation call) =>
        call.CallsLoop(nameof(DistributedLoop.Batches)) || call.CallsLoop(nameof(DistributedLoop.Batch));

    private static bool Reaches(Operation branch, Operation side, IEnumerable<Operation> draws) =>
        Operation.Walk([side], next => !branch.Controls(next)).Overlaps(draws.Where(draw => branch.Controls(draw)));
}
