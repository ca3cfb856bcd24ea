using Skein.Collectives;

namespace Skein.Training;

/// <summary>The properties of a fit that decide whether local steps keep its quality.</summary>
/// <param name="Obstacle">Why the fit must not take local steps at all; null if it may.</param>
/// <param name="HasPlainSgd">Whether the update is linear in the gradients, so that its mean over the ranks is the exact one.</param>
internal readonly record struct FitTraits(string? Obstacle, bool HasPlainSgd);

/// <summary>Measurements from before a fit; the same on all ranks.</summary>
/// <param name="Link">The network.</param>
/// <param name="ComputeSeconds">The time of a step without any communication.</param>
internal sealed record TrialTimes(LinkSpeed Link, double ComputeSeconds);

/// <summary>
/// Chooses the method of an <see cref="AutoStrategy"/> from the link and the times of recent steps. It uses only values that the ranks have
/// agreed on, so all choose alike. Every rank makes the same calls. Not thread-safe.
/// </summary>
/// <param name="group">Two or more ranks.</param>
/// <param name="model">The costs of the model; its link and computation are replaced by measurements.</param>
/// <param name="measureLink">Measures the link. Collective.</param>
internal sealed class SyncChooser(ProcessGroup group, SyncCosts model, Func<LinkSpeed> measureLink)
{
    // Before any step is timed. A link that is slow even for such a step is not worth an exact one, which could take many seconds.
    private const double AssumedComputeSeconds = 1;

    // Early in a fit, the models change fastest and drift furthest. The interval may therefore grow only with the steps that are done,
    // as in the quadratic synchronization rule (Gu et al. 2024). This also keeps short fits nearly synchronous.
    private const int SgdStepsPerLocalStep = 8;

    // Adam normalizes each rank's noisy gradient by itself. Even four local steps cost a young language model 3 % of its loss.
    private const int AdaptiveStepsPerLocalStep = 128;

    private const int MinStepsPerReview = 3, MaxStepsPerReview = 256;
    private const double SecondsPerReview = 0.5;

    // Reviews, and measurements of the link, may each take this share of the time. A method that is slower than expected may take more.
    private const double ReviewTimeFraction = 0.01, UrgentReviewTimeFraction = 0.1;

    // Smaller changes of a measurement are noise, and must not change the choice.
    private const double SignificantRatio = 1.5;

    // The weight of the latest review in a method's observed wait. One disturbed window must not condemn a method.
    private const double LatestWeight = 0.3;

    private readonly ReviewWindow window = new();

    // The seconds that a step of each tried method has waited. The keys are from DescribeTrial.
    private readonly Dictionary<SyncMethod, double> observedWaits = [];
    private SyncCosts? costs;
    private int stepsPerReview;
    private int harmlessLocalSteps = SyncCosts.MaxLocalSteps;
    private double secondsSinceMeasurement;
    private DriftCheck drift = new();
    private double? lossBeforeAverage;
    private bool isFirstStepOfMethod = true;

    /// <summary>Why a faster method is not used; null if there is none.</summary>
    public string? Restraint { get; private set; }

    /// <summary>The latest <see cref="SyncCosts.UsedRowBytes"/>; the same on all ranks.</summary>
    public long UsedRowBytes { get; set; }

    /// <summary>The latest <see cref="SyncCosts.ResultBytes"/>; the same on all ranks.</summary>
    public long ResultBytes { get; set; }

    /// <summary>The times from which the first method follows; null to measure the link, and assume the computation.</summary>
    public TrialTimes? Trial { get; init; }

    /// <summary>Returns the longest interval that is expected to keep the quality, after a number of steps.</summary>
    public static int CountSafeLocalSteps(long steps, FitTraits fit)
    {
        if (fit.Obstacle is not null) return 1;
        long allowed = steps / (fit.HasPlainSgd ? SgdStepsPerLocalStep : AdaptiveStepsPerLocalStep);
        return (int)Math.Clamp(allowed, 1, SyncCosts.MaxLocalSteps);
    }

    /// <summary>Counts a step.</summary>
    /// <param name="computeSeconds">Its time without waits.</param>
    /// <param name="waitSeconds">Its waits for other ranks.</param>
    /// <param name="loss">This rank's loss.</param>
    /// <param name="endsRound">Whether the ranks have averaged their models after it.</param>
    public void AddStep(double computeSeconds, double waitSeconds, double loss, bool endsRound)
    {
        // That step also compiles code and opens connections, and would make its method seem slow for the rest of the fit.
        if (!isFirstStepOfMethod) window.AddStep(computeSeconds, waitSeconds);
        isFirstStepOfMethod = false;
        if (lossBeforeAverage is { } before) drift.AddRound(before, loss);
        lossBeforeAverage = endsRound ? loss : null;
    }

    /// <summary>Returns the method for the next step. Call it only while the ranks' models are equal. Collective at times.</summary>
    /// <param name="current">The method of the last step.</param>
    /// <param name="steps">The number of complete steps.</param>
    /// <param name="fit">The current fit.</param>
    public SyncMethod Review(SyncMethod current, long steps, FitTraits fit)
    {
        bool isAllowed = fit.Obstacle is null || !current.IsLocal;
        if (costs is null)
        {
            TrialTimes first = Trial ?? new(measureLink(), AssumedComputeSeconds);
            costs = model with { Link = first.Link, ComputeSeconds = first.ComputeSeconds };
            stepsPerReview = MinStepsPerReview;
            // A resumed run knows better than the assumption.
            if (!current.IsExact && isAllowed) return current;
        }
        else if (window.Steps >= stepsPerReview)
        {
            UpdateMeasurements(current);
        }
        else if (isAllowed)
        {
            return current;
        }

        int maxLocalSteps = Math.Min(CountSafeLocalSteps(steps, fit), harmlessLocalSteps);
        SyncMethod next = costs.Choose(maxLocalSteps, method => EstimateSlowdownAfterSwitch(current, method));
        bool isRestrained = next != costs.Choose(SyncCosts.MaxLocalSteps, method => EstimateSlowdownAfterSwitch(current, method));
        Restraint = isRestrained ? ExplainRestraint(steps, fit) : null;
        if (next == current || HasNearlyTheSameCost(current, next)) return current;
        drift = new DriftCheck();
        lossBeforeAverage = null;
        isFirstStepOfMethod = true;
        return next;
    }

    private void UpdateMeasurements(SyncMethod current)
    {
        int steps = window.Steps;
        (double compute, double wait) = window.AllReduceAndReset(group);
        if (current.IsLocal && drift.AveragingRaisesLoss(group)) harmlessLocalSteps = current.LocalSteps / 2;
        if (DifferSignificantly(compute, costs!.ComputeSeconds)) costs = costs with { ComputeSeconds = compute };
        if (DifferSignificantly(UsedRowBytes, costs.UsedRowBytes)) costs = costs with { UsedRowBytes = UsedRowBytes };
        costs = costs with { ResultBytes = ResultBytes };

        double slowdown = 1 + (wait / compute);
        bool isSurprising = slowdown > SignificantRatio * EstimateSlowdown(current);
        double earlier = observedWaits.GetValueOrDefault(KeyOfObservedWait(current), wait);
        observedWaits[KeyOfObservedWait(current)] = double.Lerp(earlier, wait, LatestWeight);
        secondsSinceMeasurement += steps * (compute + wait);
        if (secondsSinceMeasurement * (isSurprising ? UrgentReviewTimeFraction : ReviewTimeFraction) >= costs.Link.MeasurementSeconds) RemeasureLink();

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

    /// <summary>Returns a method's step time over the floor: as predicted, or as observed if the network explains that.</summary>
    private double EstimateSlowdown(SyncMethod method)
    {
        if (!observedWaits.TryGetValue(KeyOfObservedWait(method), out double wait)) return costs!.PredictSlowdown(method);
        double slowdown = 1 + (wait / costs!.ComputeSeconds);
        // Ranks also wait for each other's jitter. That alone must never make a run lossy, but it counts once the link has done so.
        double maxWaitOverPrediction = method.IsExact ? 0.5 : 3;
        double explainedByNetwork = 1 + (maxWaitOverPrediction * costs.PredictSyncSeconds(method) / costs.ComputeSeconds);
        return Math.Min(slowdown, Math.Max(explainedByNetwork, costs.PredictSlowdown(method)));
    }

    // The waits that the prediction of the current method has missed would also slow down any method that sends more. Without them, an
    // untried method would look better than the current one, and the choice would swing back and forth.
    private double EstimateSlowdownAfterSwitch(SyncMethod current, SyncMethod method)
    {
        if (costs!.PredictSyncSeconds(method) <= costs.PredictSyncSeconds(current)) return EstimateSlowdown(method);
        double unpredictedSlowdown = Math.Max(0, EstimateSlowdown(current) - costs.PredictSlowdown(current));
        // They are mostly waits for the slowest rank, which average out over local steps like any noise.
        unpredictedSlowdown *= Math.Sqrt(Math.Max(1.0, (double)current.LocalSteps / method.LocalSteps));
        return Math.Max(EstimateSlowdown(method), costs.PredictSlowdown(method) + unpredictedSlowdown);
    }

    // A change drops the compression's residual, which other buckets alone are rarely worth.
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

    // The buckets of a compressed method follow the latest measurements, and other buckets do not make it an untried method.
    private static SyncMethod KeyOfObservedWait(SyncMethod method) => method.IsCompressed ? method with { BucketBytes = 0 } : method;

    private static bool DifferSignificantly(double first, double second) => first > SignificantRatio * second || second > SignificantRatio * first;
}
