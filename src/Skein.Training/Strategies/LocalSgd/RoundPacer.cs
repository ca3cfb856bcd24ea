using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// Keeps the ranks of a long round within about a second of the slowest one, whose pace decides when the round ends anyway. No rank then
/// waits long enough to time out, and all can soon reach a common step at which to stop or save. Not thread-safe.
/// </summary>
/// <remarks>
/// At each check, a rank waits for the all-reduce that it started at the previous one, and starts the next. The steps in between hide the
/// latency. The results decide when the checks are, so all ranks make them after the same steps.
/// </remarks>
internal sealed class RoundPacer(ProcessGroup group, TimeProvider time)
{
    /// <summary>A request takes two checks to reach all ranks, so shorter rounds gain nothing.</summary>
    public const int MinLocalSteps = 3;

    private const double SecondsBetweenChecks = 0.5;

    // Requests and failures are left to a synchronization this near, so that timing does not affect the step at which short rounds stop.
    private const double SecondsOfNearSynchronization = 1.5;

    // The first steps may be much faster than later ones, for example because their data was prefetched.
    private const int MaxGrowth = 4;

    private const int RequestSlot = 0, StepSecondsSlot = 1;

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
    /// <param name="outer">Knows when the round ends.</param>
    /// <returns>Whether all ranks serve their requests now.</returns>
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
