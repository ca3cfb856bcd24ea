using System.Reflection;
using Skein.Training.CustomLoops.Check;
using Skein.Training.CustomLoops.Review;
using Skein.Training.Loop;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Reads the compiled program of a <see cref="DistributedLoop"/> for mistakes that leave no trace at run time, and refuses it before it
/// trains. Every rank reads the same code, and so comes to the same result without communication.
/// </summary>
internal sealed class ProgramReview(LoopJob job)
{
    private bool isDone;

    /// <summary>Called with the program on the stack, before an outermost loop attaches the models or restores their state.</summary>
    public void BeginOutermostLoop() => ReviewOnce();

    /// <summary>Called with the program on the stack, at each of its calls of <c>Step</c> and <c>Backward</c>.</summary>
    public void BeginStep() => ReviewOnce();

    /// <summary>Returns a message for each mistake; none if the code cannot be read.</summary>
    /// <param name="callers">The program's methods on the stack, from the innermost.</param>
    /// <param name="registeredNames">The names in the loop's extra state.</param>
    /// <param name="isRestorable">Whether the job is elastic, or saves checkpoints.</param>
    /// <param name="isDistributed">Whether the job has several ranks.</param>
    public static string[] FindMistakes(
        MethodBase[] callers, IReadOnlyCollection<string> registeredNames, bool isRestorable, bool isDistributed)
    {
        try
        {
            using ReviewedProgram? program = ReviewedProgram.Read(callers, registeredNames);
            if (program is null) return [];
            var optimizers = new UnknownOptimizers(program);
            List<string> mistakes = [.. new LeftoverCalls(program).FindMistakes(isDistributed), .. optimizers.FindIgnored()];
            if (mistakes.Count == 0) mistakes.AddRange(optimizers.FindStepped(isRestorable, isDistributed));
            mistakes.AddRange(UnnamedSaves.FindMistakes(program));
            if (isRestorable) mistakes.AddRange(new CarriedVariables(program).FindMistakes());
            if (isRestorable) mistakes.AddRange(new CountedBatches(program).FindMistakes());
            return [.. mistakes.Distinct()];
        }
        catch (SystemException error) when (error is not OutOfMemoryException)
        {
            // Other compilers and obfuscators emit code that the review does not expect, which must not keep a program from training.
            return [];
        }
    }

    private void ReviewOnce()
    {
        if (isDone) return;
        isDone = true;
        // The check's own tests need programs that lose a variable, to see that the comparison of the runs finds it.
        bool isTestOfCheck = job.Probe is not null && CheckPlan.OfProcess is null;
        bool isRestorable = job.Generation.IsRestorable && !isTestOfCheck;
        string[] mistakes = FindMistakes(ProgramCode.ListCallers(), job.Extra.Names, isRestorable, job.Group.WorldSize > 1);
        if (mistakes.Length > 0) job.Fail(StopExit.Refuse($"error: {string.Join($"{Environment.NewLine}error: ", mistakes)}"));
    }
}
