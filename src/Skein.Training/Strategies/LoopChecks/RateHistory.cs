using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>The learning rates of an optimizer's groups in a process whose schedule has moved on.</summary>
/// <param name="First">The rates of the process's first step.</param>
/// <param name="Saved">The rates when it saved a checkpoint.</param>
internal sealed record RateChange(double[] First, double[] Saved);

/// <summary>Follows the learning rates of a custom loop's optimizer, to find a schedule that restarts after a resume.</summary>
/// <remarks>
/// The rates are not restored: a correct program computes them from the step, or replays its scheduler, which would then decay them twice.
/// Such a program does not resume with the rates of its previous first step.
/// </remarks>
internal sealed class RateHistory
{
    private double[]? first;
    private double[] latest = [];
    private bool isCyclic;
    private (RateChange Change, Action<RateChange> Report)? expected;

    /// <summary>Makes the next step call <paramref name="report"/> if it has the first rates of a checkpoint's process again.</summary>
    public void ExpectToContinue(RateChange? change, Action<RateChange> report) => expected = change is null ? null : (change, report);

    public void OnStep(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (expected is var (change, report) && rates.SequenceEqual(change.First)) report(change);
        expected = null;
        isCyclic |= first is not null && rates.SequenceEqual(first) && !latest.SequenceEqual(first);
        first ??= rates;
        latest = rates;
    }

    /// <summary>Returns the record for a checkpoint; null if a return to the first rates would not prove a restart.</summary>
    public RateChange? FindChange(optim.Optimizer optimizer)
    {
        double[] rates = Read(optimizer);
        if (first is null || rates.SequenceEqual(first) || !rates.Concat(first).All(double.IsFinite)) return null;
        // Unless the next step's rates are set already, they may rightly begin another cycle.
        bool mayBeginCycle = isCyclic && rates.SequenceEqual(latest);
        return mayBeginCycle ? null : new RateChange(first, rates);
    }

    private static double[] Read(optim.Optimizer optimizer) =>
        [.. optimizer.ParamGroups.OfType<ParamGroup>().Select(static group => group.Options?.LearningRate ?? 0)];
}
