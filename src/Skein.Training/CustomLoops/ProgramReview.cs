namespace Skein.Training.CustomLoops;

/// <summary>Reads the compiled program of a <see cref="DistributedLoop"/> for mistakes that leave no trace at run time.</summary>
internal sealed class ProgramReview(LoopJob job)
{
    private const int InspectedCalls = 8;

    private int inspectedCalls;

    /// <summary>Called with the program on the stack, before an outermost loop attaches the models or restores their state.</summary>
    public void BeginOutermostLoop() => _ = job;

    /// <summary>Called with the program on the stack, at each of its calls of <c>Step</c> and <c>Backward</c>.</summary>
    public void BeginStep()
    {
        if (inspectedCalls == InspectedCalls || job.Group.Rank > 0) return;
        inspectedCalls++;
        LeftoverCalls.WarnOfCaller(job.Warn);
    }

    /// <summary>Called before each step of an optimizer, by <c>Step</c> or by the program itself.</summary>
    public void BeforeUpdate(LoopOptimizer optimizer) => optimizer.Schedule.WarnIfRestarted(job.Warn);
}
