using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The learning rates of an optimizer's groups, as recorded in a checkpoint if its schedule has changed them.</summary>
/// <param name="First">The rates of the process's first step.</param>
/// <param name="Saved">The rates when it saved a checkpoint.</param>
internal sealed record RateChange(double[] First, double[] Saved);

/// <summary>
/// Tracks the learning rates of a custom loop's optimizer, to detect a scheduler that restarts from its beginning after a resume.
/// </summary>
/// <remarks>
/// The rates are not restored: a correct program computes them from the step, or replays its scheduler, which would then decay them twice.
/// Such a program does not resume with the rates of its previous first step.
/// </remarks>
internal sealed class RateHistory
{
    private double[]? firstRates;
    private double[] latestRates = [];
    // Whether the schedule has returned to its first rates by itself, as warm restarts do.
    private bool isCyclic;
    private (RateChange Change, Action<RateChange> Report)? expected;

    /// <summary>
    /// After a resume, makes the next step call <paramref name="report"/> if it has the rates with which the checkpointed process began.
    /// </summary>
    public void ExpectToContinue(RateChange? change, Action<RateChange> report) => expected = change is null ? null : (change, report);

    public void OnStep(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (expected is { } resumed && rates.SequenceEqual(resumed.Change.First)) resumed.Report(resumed.Change);
        expected = null;
        isCyclic |= firstRates is not null && rates.SequenceEqual(firstRates) && !latestRates.SequenceEqual(firstRates);
        firstRates ??= rates;
        latestRates = rates;
    }

    /// <summary>Returns the record for a checkpoint; null if a return to the first rates would not prove a restart.</summary>
    public RateChange? FindChange(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (firstRates is null || rates.SequenceEqual(firstRates) || !rates.Concat(firstRates).All(double.IsFinite)) return null;
        // Unless the next step's rates are set already, they may rightly begin another cycle.
        bool mayBeginCycle = isCyclic && rates.SequenceEqual(latestRates);
        return mayBeginCycle ? null : new RateChange(firstRates, rates);
    }

    private static double[] Read(optim.Optimizer optimizer) =>
        [.. optimizer.ParamGroups.OfType<ParamGroup>().Select(static group => group.Options?.LearningRate ?? 0)];
}
