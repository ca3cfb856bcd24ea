using TorchSharp.Modules;

namespace Skein.Training.CustomLoops.Review;

/// <summary>
/// Finds a <c>DataLoader</c> whose batches a program trains on without <c>loop.Batches</c>. If it shuffles, each rank draws other batches,
/// which multiplies the batch size. Otherwise all ranks do the same work.
/// </summary>
internal static class UnsplitLoaders
{
    /// <summary>Returns a message for the first such loader; or null.</summary>
    public static string? FindMistake(ReviewedProgram program)
    {
        // Such a program may have given each rank its own samples.
        if (program.ReadsRank) return null;
        foreach (Operation pass in program.Graph.Operations.Where(BeginsPass))
        {
            var influence = new Influence(program.Setup) { EndsAt = static use => use.IsBranch || SplitsBatches(use) };
            if (!influence.Trace([pass]).Any(static use => use.IsTraining)) continue;
            return $"the program trains on a loader's whole batches ({program.Source.Locate(pass)}), so the ranks would repeat each "
                + "other's samples: write foreach (var batch in loop.Batches(loader))";
        }

        return null;
    }

    /// <summary>Returns whether such a loader may shuffle, as for a validation. Its order then differs between any two runs.</summary>
    public static bool MayShuffle(ReviewedProgram program) => program.Graph.Operations.Where(BeginsPass)
        .SelectMany(static pass => pass.ListObjects(0))
        .Any(static loader => loader.Origin?.FindArgument("shuffle") is not [{ Instruction.Constant: 0 }]);

    private static bool BeginsPass(Operation call) =>
        call.Called is { Name: nameof(IEnumerable<>.GetEnumerator), DeclaringType: { IsGenericType: true } type }
        && type.GetGenericTypeDefinition() == typeof(DataLoader<,>);

    private static bool SplitsBatches(Operation call) =>
        call.CallsLoop(nameof(DistributedLoop.Batches)) || call.CallsLoop(nameof(DistributedLoop.Batch));
}
