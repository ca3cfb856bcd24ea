namespace Skein.Training.Strategies.LocalUpdates;

/// <summary>
/// Keeps the ranks of local SGD within about a second of the slowest rank during a round, which is the run of steps between two
/// synchronizations. That costs nothing, since the slowest rank decides when the round ends. No rank then waits long enough to time out,
/// and all ranks can soon reach a common step at which to stop or save. Not thread-safe.
/// </summary>
/// <remarks>
/// About twice a second, a rank makes a check: it waits for the small all-reduce that it started at the previous check, and starts the next
/// one. The steps in between hide the latency. The all-reduced step time determines the next check, so all ranks check after the same
/// steps.
/// </remarks>
internal sealed class RoundPacer(ProcessGroup group, TimeProvider time)
{
    /// <summary>The shortest round that is paced. A request takes two checks to reach all ranks, so shorter rounds gain nothing.</summary>
    public const int MinLocalSteps = 3;

    private const double SecondsBetweenChecks = 0.5;

    // If the round ends within this time, its synchronization handles requests and failures instead. Timing then does not affect the step
    // at which short rounds stop.
    private const double SecondsOfNearSynchronization = 1.5;

    // Limits the growth of the interval between checks. The first steps may be much faster than later ones, because of prefetching.
    private const int MaxGrowth = 4;

    private const int RequestSlot = 0, StepSecondsSlot = 1;

    // The all-reduce's buffer: whether any rank has a request, and the slowest rank's seconds per step.
    private readonly float[] maxima = new float[2];
    private CollectiveHandle? pending;
    private double slowestStepSeconds;
    private long stepsPerCheck = 1;
    private long stepsSinceCheck;
    private long stepStart = time.GetTimestamp();
    private TimeSpan computeTime;

    /// <summary>Counts a step. Call it before the step's synchronization, whose time must not count.</summary>
    public void CountStep()
    {
        stepsSinceCheck++;
        computeTime += time.GetElapsedTime(stepStart);
    }

    /// <summary>Ends a step, and waits if this rank is too far ahead. Collective.</summary>
    /// <param name="hasRequest">Whether this rank has a request that must not wait for the end of a long round.</param>
    /// <param name="outer">The outer optimizer, which knows when the round ends.</param>
    /// <returns>Whether all ranks interrupt the round now, to stop or save.</returns>
    public bool Pace(bool hasRequest, OuterOptimizer outer)
    {
        bool interrupts = false;
        if (stepsSinceCheck >= stepsPerCheck)
        {
            interrupts = CompleteCheck(outer.StepsToSynchronization);
            StartCheck(hasRequest && !interrupts);
        }

        stepStart = time.GetTimestamp();
        return interrupts;
    }

    private void StartCheck(bool hasRequest)
    {
        maxima[RequestSlot] = hasRequest ? 1 : 0;
        maxima[StepSecondsSlot] = (float)(computeTime.TotalSeconds / stepsSinceCheck);
        pending = group.AllReduceAsync<float>(maxima, ReduceOperation.Max);
        stepsSinceCheck = 0;
        computeTime = TimeSpan.Zero;
    }

    /// <summary>Waits for the previous check's all-reduce, and returns whether the ranks interrupt the round.</summary>
    private bool CompleteCheck(long stepsLeft)
    {
        if (pending is null) return false;
        try
        {
            pending.Wait();
        }
        catch (PeerLostException) when (slowestStepSeconds > 0 && IsRoundEndNear(stepsLeft))
        {
            return false;
        }

        slowestStepSeconds = maxima[StepSecondsSlot];
        stepsPerCheck = (long)Math.Clamp(SecondsBetweenChecks / slowestStepSeconds, 1, MaxGrowth * stepsPerCheck);
        return maxima[RequestSlot] > 0 && !IsRoundEndNear(stepsLeft);
    }

    private bool IsRoundEndNear(long stepsLeft) => stepsLeft * slowestStepSeconds <= SecondsOfNearSynchronization;
}
