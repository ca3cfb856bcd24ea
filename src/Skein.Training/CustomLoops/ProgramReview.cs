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

    /// <summary>The findings; empty before the first loop.</summary>
    public ProgramFindings Findings { get; private set; } = new();

    /// <summary>Called with the program on the stack, before an outermost loop attaches the models or restores their state.</summary>
    public void BeginOutermostLoop() => ReviewOnce();

    /// <summary>Called with the program on the stack, at each of its calls of <c>Step</c> and <c>Backward</c>.</summary>
    public void BeginStep() => ReviewOnce();

    /// <summary>Names the printed variables that have started again, once a resumed program has reached its position.</summary>
    /// <param name="isWithinPass">Whether that is in the middle of a loop over batches.</param>
    public void ReportResume(bool isWithinPass)
    {
        string[] names = [.. from sum in Findings.PrintedSums where isWithinPass || sum.Kind != LoopKind.Batches select sum.Name];
        if (names.Distinct().ToArray() is not [_, ..] distinct) return;
        job.Inform($"the checkpoint lacks {string.Join(", ", distinct.Select(static name => $"'{name}'"))}, so the program's next output "
            + $"may lack earlier iterations. No model depends on that. For an exact output, {AdviseRegistration(distinct)}");
    }

    /// <summary>Returns what a program's code shows; nothing if it cannot be read.</summary>
    /// <param name="callers">The program's methods on the stack, from the innermost.</param>
    /// <param name="registeredNames">The names in the loop's extra state.</param>
    /// <param name="isRestorable">Whether the job is elastic, or saves checkpoints.</param>
    /// <param name="isDistributed">Whether the job has or may get several ranks.</param>
    /// <param name="isSite">Whether the job is a site of a federation.</param>
    public static ProgramFindings Read(
        MethodBase[] callers, IReadOnlyCollection<string> registeredNames, bool isRestorable, bool isDistributed, bool isSite = false)
    {
        try
        {
            using ReviewedProgram? program = ReviewedProgram.Read(callers, registeredNames);
            var found = new ProgramFindings();
            if (program is null) return found;
            var optimizers = new UnknownOptimizers(program);
            found.Mistakes.AddRange([.. new LeftoverCalls(program).FindMistakes(isDistributed), .. optimizers.FindIgnored()]);
            if (found.Mistakes.Count == 0) found.Mistakes.AddRange(optimizers.FindStepped(isRestorable, isDistributed));
            found.Mistakes.AddRange(UnnamedSaves.FindMistakes(program));
            found.ReadsRank = program.ReadsRank;
            found.HasUnseededOrder = UnsplitLoaders.MayShuffle(program);
            if (isSite) found.Epoch = EpochLayout.Read(program);
            using ReviewedProgram? fromMain = isDistributed || isRestorable ? program.ReadFromMain() : null;
            if (isDistributed) ReviewRanks(fromMain ?? program, found);
            if (isRestorable) ReviewResume(program, fromMain ?? program, found);
            return found;
        }
        catch (SystemException error) when (error is not OutOfMemoryException)
        {
            // Other compilers and obfuscators emit code that the review does not expect, which must not keep a program from training.
            return new ProgramFindings();
        }
    }

    private static string AdviseRegistration(string[] names) =>
        $"add after each declaration: {string.Join(' ', names.Select(static name => $"loop.ExtraState.Register(() => {name});"))}";

    private static void ReviewRanks(ReviewedProgram program, ProgramFindings found)
    {
        found.WholeEvaluations = new WholeEvaluations(program).Find();
        var values = new LocalValues(program, found.WholeEvaluations);
        (List<string> mistakes, List<string> notes) = values.Find();
        found.CombinedSums = values.CombinedSums;
        found.LastBatchMeans = values.LastBatchMeans;
        found.WrittenRows = values.WrittenRows;
        found.Mistakes.AddRange(mistakes);
        found.Notes.AddRange(notes);
        found.Mistakes.AddRange(SharedFiles.FindMistakes(program));
        found.Mistakes.AddRange(MainOnlyReductions.FindMistakes(program));
        found.Mistakes.AddRange(MainOnlyDraws.FindMistakes(program));
        found.Mistakes.AddRange(RepeatedSums.FindMistakes(program));
        found.UnsplitLoader = UnsplitLoaders.FindMistake(program);
    }

    private static void ReviewResume(ReviewedProgram program, ReviewedProgram withCallers, ProgramFindings found)
    {
        found.Mistakes.AddRange(new CarriedVariables(program).FindMistakes());
        found.Mistakes.AddRange(new CountedBatches(program).FindMistakes());
        var carried = new CarriedVariables(withCallers);
        found.LostOutputs.AddRange(carried.FindWritten());
        found.LostOutputs.AddRange(EmptiedLogs.FindMistakes(withCallers));
        found.PrintedSums.AddRange(carried.FindPrinted());
        var counted = new CountedBatches(withCallers);
        found.LostOutputs.AddRange(counted.FindWritten());
        found.PrintedIndices.AddRange(counted.FindPrinted());
    }

    private void ReviewOnce()
    {
        if (isDone) return;
        isDone = true;
        // The check's own tests need programs that lose a variable, to see that the comparison of the runs finds it.
        bool isTestOfCheck = job.Probe is not null && CheckPlan.OfProcess is null;
        bool isRestorable = job.Generation.IsRestorable && !isTestOfCheck;
        bool isDistributed = job.Group.WorldSize > 1 || job.IsElastic;
        Findings = Read(ProgramCode.ListCallers(), job.Extra.Names, isRestorable, isDistributed, isSite: job.Site is not null);
        // --check resumes even if the job never will, so a file that only a resume would spoil does not fail it.
        bool mayResume = CheckPlan.Current is null or { PrecedesJob: true };
        if (mayResume || Findings.Mistakes.Count > 0) Findings.Mistakes.AddRange(Findings.LostOutputs);
        if (Findings.Mistakes.Count > 0) job.Fail(StopExit.Refuse(string.Join(Environment.NewLine, DescribeRefusal())));
        Findings.Notes.ForEach(job.Inform);
        if (job.Checkpoints is null || job.Probe is not null) return;
        Findings.PrintedIndices.ForEach(job.Inform);
        if (DescribePrinted() is { } advice) job.Inform(advice);
    }

    private IEnumerable<string> DescribeRefusal()
    {
        foreach (string mistake in Findings.Mistakes.Distinct()) yield return $"error: {mistake}";

        // With only its counter registered, a printed mean would be further off than before.
        if (DescribePrinted() is { } advice) yield return $"note: {advice}";
    }

    /// <summary>Returns the advice for the printed variables that no mistake names; null if there are none.</summary>
    private string? DescribePrinted()
    {
        string[] printed = [.. Findings.PrintedSums.Select(static sum => sum.Name).Distinct().Where(IsUnnamed)];
        return printed is [] ? null : $"to keep the printed output exact after a resume, {AdviseRegistration(printed)}";

        bool IsUnnamed(string name) => !Findings.Mistakes.Exists(mistake => mistake.Contains($"'{name}'", StringComparison.Ordinal));
    }
}
