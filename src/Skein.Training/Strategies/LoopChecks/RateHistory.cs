using System.Text.Json.Serialization;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.LoopChecks;

/// <summary>The learning rates of an optimizer's groups, as recorded in a checkpoint if its schedule has changed them.</summary>
/// <param name="First">The rates of the process's first step.</param>
/// <param name="Saved">The rates when it saved a checkpoint.</param>
/// <param name="IsForNextStep">
/// Whether the scheduler had already set <paramref name="Saved"/> for the next step. If not, that step may be a first warm restart.
/// </param>
internal sealed record RateChange(
    double[] First, double[] Saved, [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)] bool IsForNextStep = false);

/// <summary>
/// Detects a custom loop whose learning-rate scheduler restarts from its beginning after a resume. Suppose that a run began with the rate
/// 0.1, and saved a checkpoint at 0.01. If the first step after the resume has 0.1 again, the scheduler has restarted.
/// </summary>
/// <remarks>
/// <see cref="OnStep"/> tracks the rates, <see cref="FindChange"/> returns the two rates for a checkpoint, and
/// <see cref="ExpectToContinue"/> receives them after a resume. The rates are only checked, and not restored: a correct program computes
/// them from the step, or replays its scheduler, which would decay restored rates a second time.
/// </remarks>
internal sealed class RateHistory
{
    private double[]? firstRates;
    private double[] latestRates = [];
    // Whether the schedule has returned to its first rates by itself, as warm restarts do.
    private bool isCyclic;
    // The checkpoint's rates and the report to make, between a resume and the next step.
    private (RateChange Change, Action<RateChange> Report)? pendingCheck;

    /// <summary>
    /// After a resume, makes the next step call <paramref name="report"/> if it has the rates with which the checkpointed process began.
    /// </summary>
    public void ExpectToContinue(RateChange? change, Action<RateChange> report) => pendingCheck = change is null ? null : (change, report);

    public void OnStep(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (pendingCheck is { } resumed && rates.SequenceEqual(resumed.Change.First)) resumed.Report(resumed.Change);
        pendingCheck = null;
        isCyclic |= firstRates is not null && rates.SequenceEqual(firstRates) && !latestRates.SequenceEqual(firstRates);
        firstRates ??= rates;
        latestRates = rates;
    }

    /// <summary>Returns the record for a checkpoint; null if a return to the first rates would not prove a restart.</summary>
    public RateChange? FindChange(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (firstRates is null || rates.SequenceEqual(firstRates) || !rates.Concat(firstRates).All(double.IsFinite)) return null;
        // If the rates are still those of the last step, the scheduler has yet to run, and a cyclic one may rightly return to the first
        // rates.
        bool hasScheduled = !rates.SequenceEqual(latestRates);
        bool mayBeginCycle = isCyclic && !hasScheduled;
        return mayBeginCycle ? null : new RateChange(firstRates, rates, IsForNextStep: hasScheduled && !isCyclic);
    }

    private static double[] Read(optim.Optimizer optimizer) =>
        [.. optimizer.ParamGroups.OfType<ParamGroup>().Select(static group => group.Options?.LearningRate ?? 0)];
}
