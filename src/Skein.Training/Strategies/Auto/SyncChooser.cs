namespace Skein.Training.Strategies.Auto;

/// <summary>The properties of a training run that decide whether local SGD preserves its quality.</summary>
/// <param name="Obstacle">The reason why the run must not use local SGD; null if it may.</param>
/// <param name="HasPlainSgd">
/// Whether the optimizer is SGD. Its update is linear in the gradient, so averaging updates equals averaging gradients.
/// </param>
internal readonly record struct FitTraits(string? Obstacle, bool HasPlainSgd);

/// <summary>Measurements from a trial before training; the same on all ranks.</summary>
/// <param name="Link">The speed of the network.</param>
/// <param name="ComputeSeconds">The time of a step without any communication.</param>
internal sealed record TrialTimes(LinkSpeed Link, double ComputeSeconds);

/// <summary>
/// Chooses how the ranks of an <see cref="AutoStrategy"/> synchronize: exactly, with compression, or with local steps. Every rank must make
/// the same calls. The choice uses only all-reduced values, so it is the same on all ranks. Not thread-safe.
/// </summary>
/// <remarks>
/// A <em>method</em> (<see cref="SyncMethod"/>) is a compression and a number of local steps. The strategy reports each step to
/// <see cref="AddStep"/>, and asks <see cref="Review"/> for the next step's method. Every few steps, that review does the following:
/// <list type="number">
/// <item>It all-reduces the recent compute and wait times, and sometimes measures the network again.</item>
/// <item>It estimates each method's slowdown: the time of a step, divided by the time without any communication.</item>
/// <item>It picks the least lossy method that is fast enough and is safe for the model's quality.</item>
/// </list>
/// </remarks>
/// <param name="group">Two or more ranks.</param>
/// <param name="initialCosts">The cost model for the model's sizes. Measurements replace its network speed and compute time.</param>
/// <param name="measureLink">Measures the network. Collective.</param>
internal sealed class SyncChooser(ProcessGroup group, SyncCosts initialCosts, Func<LinkSpeed> measureLink)
{
    // Used until a step has been timed. If the link is slow even for a step this long, one exact step could take many seconds.
    private const double AssumedComputeSeconds = 1;

    // Early in a fit, the models change fastest and drift furthest. The interval may therefore grow only with the steps that are done,
    // as in the quadratic synchronization rule (Gu et al. 2024). This also keeps short fits nearly synchronous.
    private const int SgdStepsPerLocalStep = 8;

    // Adam normalizes each rank's noisy gradient by itself. Even four local steps cost a young language model 3 % of its loss.
    private const int AdaptiveStepsPerLocalStep = 128;

    private const int MinStepsPerReview = 3, MaxStepsPerReview = 256;
    private const double SecondsPerReview = 0.5;

    // The fraction of the time that reviews may take, and likewise measurements of the link. An unexpectedly slow method allows more.
    private const double ReviewTimeFraction = 0.01, UrgentReviewTimeFraction = 0.1;

    // Smaller changes of a measurement are noise, and must not change the choice.
    private const double SignificantRatio = 1.5;

    // The weight of the latest review in the moving average of a method's wait, so that one disturbance does not rule a method out.
    private const double LatestWeight = 0.3;

    private readonly ReviewWindow window = new();

    // The seconds that a step has waited under each method that was tried.
    private readonly Dictionary<SyncMethod, double> observedWaits = [];
    private SyncCosts? costs;
    private int stepsPerReview;
    // The limit on local steps, which is halved whenever averaging is found to raise the loss.
    private int harmlessLocalSteps = SyncCosts.MaxLocalSteps;
    private double secondsSinceMeasurement;

    // Compares the loss before and after each averaging of the models, to notice that they have drifted too far apart.
    private DriftCheck drift = new();
    private double? lossBeforeAverage;
    private bool isFirstStepOfMethod = true;

    /// <summary>The reason why a faster method is not used; null if no faster one is ruled out.</summary>
    public string? Restraint { get; private set; }

    /// <summary>The latest <see cref="SyncCosts.UsedRowBytes"/>; the same on all ranks.</summary>
    public long UsedRowBytes { get; set; }

    /// <summary>The latest <see cref="SyncCosts.ResultBytes"/>; the same on all ranks.</summary>
    public long ResultBytes { get; set; }

    /// <inheritdoc cref="SyncCosts.PassAllReduces"/>
    public int PassAllReduces { get; set; }

    /// <summary>The measurements for the first choice; null to measure the link and assume a compute time.</summary>
    public TrialTimes? Trial { get; init; }

    /// <summary>Returns the method for the next step. Call it only while the ranks' models are equal. It may run collectives.</summary>
    /// <param name="current">The method of the last step.</param>
    /// <param name="steps">The number of complete steps.</param>
    /// <param name="fit">The properties of the training run.</param>
    public SyncMethod Review(SyncMethod current, long steps, FitTraits fit)
    {
        bool isCurrentAllowed = fit.Obstacle is null || !current.IsLocal;
        if (costs is null)
        {
            // The first review has no timed steps yet.
            TrialTimes first = Trial ?? new(measureLink(), AssumedComputeSeconds);
            costs = initialCosts with { Link = first.Link, ComputeSeconds = first.ComputeSeconds };
            stepsPerReview = MinStepsPerReview;
            // A resumed run keeps its method, which was based on measurements and not on the assumed compute time.
            if (!current.IsExact && isCurrentAllowed) return current;
        }
        else if (window.Steps >= stepsPerReview)
        {
            UpdateMeasurements(current);
        }
        else if (isCurrentAllowed)
        {
            // No review is due, and nothing forces a change.
            return current;
        }

        int maxLocalSteps = Math.Min(CountSafeLocalSteps(steps, fit), harmlessLocalSteps);
        SyncMethod next = costs.Choose(maxLocalSteps, method => EstimateSlowdownAfterSwitch(current, method));
        // Choosing again without the limit on local steps shows whether that limit rules out a faster method.
        bool isRestrained = next != costs.Choose(SyncCosts.MaxLocalSteps, method => EstimateSlowdownAfterSwitch(current, method));
        Restraint = isRestrained ? ExplainRestraint(steps, fit) : null;
        if (next == current || HasNearlyTheSameCost(current, next)) return current;
        drift = new DriftCheck();
        lossBeforeAverage = null;
        isFirstStepOfMethod = true;
        return next;
    }

    /// <summary>Returns the maximum number of local steps that is expected to preserve quality, after so many training steps.</summary>
    public static int CountSafeLocalSteps(long steps, FitTraits fit)
    {
        if (fit.Obstacle is not null) return 1;
        long allowed = steps / (fit.HasPlainSgd ? SgdStepsPerLocalStep : AdaptiveStepsPerLocalStep);
        return (int)Math.Clamp(allowed, 1, SyncCosts.MaxLocalSteps);
    }

    /// <summary>Records a completed step.</summary>
    /// <param name="computeSeconds">The step's time without waits.</param>
    /// <param name="waitSeconds">The step's time spent waiting for other ranks.</param>
    /// <param name="loss">This rank's loss.</param>
    /// <param name="endsRound">Whether the ranks have averaged their models after the step.</param>
    public void AddStep(double computeSeconds, double waitSeconds, double loss, bool endsRound)
    {
        // A method's first step also compiles code and opens connections, and would make the method seem slow for the rest of the run.
        if (!isFirstStepOfMethod) window.AddStep(computeSeconds, waitSeconds);
        isFirstStepOfMethod = false;
        if (lossBeforeAverage is { } before) drift.AddRound(before, loss);
        lossBeforeAverage = endsRound ? loss : null;
    }

    /// <summary>Updates the cost model and the observed waits from the latest steps, and schedules the next review. Collective.</summary>
    private void UpdateMeasurements(SyncMethod current)
    {
        int steps = window.Steps;
        (double compute, double wait) = window.AllReduceAndReset(group);
        if (current.IsLocal && drift.AveragingRaisesLoss(group)) harmlessLocalSteps = current.LocalSteps / 2;
        if (DifferSignificantly(compute, costs!.ComputeSeconds)) costs = costs with { ComputeSeconds = compute };
        if (DifferSignificantly(UsedRowBytes, costs.UsedRowBytes)) costs = costs with { UsedRowBytes = UsedRowBytes };
        costs = costs with { ResultBytes = ResultBytes, PassAllReduces = PassAllReduces };

        double slowdown = 1 + (wait / compute);
        // The link is measured again when that fits the time budget, which is larger if the steps are much slower than estimated.
        bool isSurprising = slowdown > SignificantRatio * EstimateSlowdown(current);
        double earlier = observedWaits.GetValueOrDefault(KeyOfObservedWait(current), wait);
        observedWaits[KeyOfObservedWait(current)] = double.Lerp(earlier, wait, LatestWeight);
        secondsSinceMeasurement += steps * (compute + wait);
        double timeBudget = secondsSinceMeasurement * (isSurprising ? UrgentReviewTimeFraction : ReviewTimeFraction);
        if (timeBudget >= costs.Link.MeasurementSeconds) RemeasureLink();

        // A review's all-reduce costs about twice the latency, so reviews are rarer on a slow network.
        double seconds = Math.Max(SecondsPerReview, 2 * costs.Link.Latency / ReviewTimeFraction);
        stepsPerReview = (int)Math.Clamp(seconds / (compute + wait), MinStepsPerReview, MaxStepsPerReview);
    }

    private void RemeasureLink()
    {
        secondsSinceMeasurement = 0;
        SyncCosts measured = costs! with { Link = measureLink() };
        if (!DifferSignificantly(measured.PredictSyncSeconds(SyncMethod.Exact), costs!.PredictSyncSeconds(SyncMethod.Exact))) return;
        costs = measured;
        observedWaits.Clear();
    }

    /// <summary>
    /// Returns a method's slowdown: as predicted if it is untried, and otherwise as observed, up to what the network can explain.
    /// </summary>
    private double EstimateSlowdown(SyncMethod method)
    {
        if (!observedWaits.TryGetValue(KeyOfObservedWait(method), out double wait)) return costs!.PredictSlowdown(method);
        double slowdown = 1 + (wait / costs!.ComputeSeconds);
        // Ranks also wait for each other's jitter. That alone must never make a run lossy, so the exact method's waits count less.
        double maxWaitOverPrediction = method.IsExact ? 0.5 : 3;
        double explainedByNetwork = 1 + (maxWaitOverPrediction * costs.PredictSyncSeconds(method) / costs.ComputeSeconds);
        return Math.Min(slowdown, Math.Max(explainedByNetwork, costs.PredictSlowdown(method)));
    }

    // Waits that the current method's prediction misses would also slow down any method that sends more. If they were not added, an untried
    // method would look better than the current one, and the choice would oscillate.
    private double EstimateSlowdownAfterSwitch(SyncMethod current, SyncMethod method)
    {
        if (costs!.PredictSyncSeconds(method) <= costs.PredictSyncSeconds(current)) return EstimateSlowdown(method);
        double unpredictedSlowdown = Math.Max(0, EstimateSlowdown(current) - costs.PredictSlowdown(current));
        // These are mostly waits for the slowest rank, which average out over local steps like any noise.
        unpredictedSlowdown *= Math.Sqrt(Math.Max(1.0, (double)current.LocalSteps / method.LocalSteps));
        return Math.Max(EstimateSlowdown(method), costs.PredictSlowdown(method) + unpredictedSlowdown);
    }

    // A switch drops the compression residuals, which a mere change of the bucket size is rarely worth.
    private bool HasNearlyTheSameCost(SyncMethod current, SyncMethod next) =>
        next with { BucketBytes = current.BucketBytes } == current
        && costs!.PredictSlowdown(current) <= SyncCosts.WorthwhileGain * costs.PredictSlowdown(next);

    private string ExplainRestraint(long steps, FitTraits fit)
    {
        if (fit.Obstacle is not null) return fit.Obstacle;
        if (harmlessLocalSteps < CountSafeLocalSteps(steps, fit))
        {
            return $"averaging the models after {2 * harmlessLocalSteps} local steps raised the loss";
        }

        return "the fit is too short for more local steps" + (fit.HasPlainSgd ? "" : " with an adaptive optimizer");
    }

    // A compressed method's bucket size follows the latest measurements, and a different size does not make it an untried method.
    private static SyncMethod KeyOfObservedWait(SyncMethod method) => method.IsCompressed ? method with { BucketBytes = 0 } : method;

    private static bool DifferSignificantly(double first, double second) =>
        first > SignificantRatio * second || second > SignificantRatio * first;
}
