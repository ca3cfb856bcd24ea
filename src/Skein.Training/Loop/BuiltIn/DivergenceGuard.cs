using Skein.Core;
using Skein.Core.Notices;
using Skein.Training.Callbacks;
using static TorchSharp.torch;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>Ends a run whose loss becomes NaN or infinite, and names the step and the rank where that began.</summary>
/// <param name="group">The ranks, where all learn the loss of all in every step; null: each learns its own.</param>
/// <param name="rank">This one.</param>
/// <param name="rateAdvice">The error's advice on the learning rate.</param>
/// <param name="leavesOut">Whether such a step changes nothing, so that training goes on.</param>
internal sealed class DivergenceGuard(ProcessGroup? group, int rank, string rateAdvice, bool leavesOut = false) : IStepReporter
{
    private const string Float16Remedy =
        "the activations may have overflowed float16, so pass --precision bf16-mixed, or --precision fp32 on a GPU without bfloat16";

    /// <summary>Whether the job computes in float16, which also rules out <c>--detect-anomaly</c>.</summary>
    public bool UsesFloat16 { get; init; }

    /// <summary>Called with a step that a non-finite loss ends early.</summary>
    public Action<long>? Diverging { get; init; }

    /// <summary>Advises how to rule out the job's lossy methods, or returns null if it has none.</summary>
    public Func<string?>? AdviseOnLossyMethods { get; init; }

    private bool began;
    private long steps;

    /// <summary>Returns the advice for a run that has diverged; null if it may.</summary>
    public static string? RemedyFor(string rateAdvice, bool allowsNonFinite) =>
        allowsNonFinite ? null : $"{rateAdvice}, or pass --allow-non-finite to continue anyway";

    /// <summary>Looks at the loss of each batch.</summary>
    /// <exception cref="InvalidOperationException">
    /// It is NaN or infinite in training, and other ranks do not hear of it otherwise.
    /// </exception>
    public void Watch(Tensor loss) => Watch(loss.ReadNumber());

    /// <inheritdoc cref="Watch(Tensor)"/>
    public void Watch(double number)
    {
        if (double.IsFinite(number)) return;
        began = true;
        // After the step the others may have it in their parameters, and take themselves for the first.
        if (group is not null || !is_grad_enabled() || leavesOut) return;
        Diverging?.Invoke(steps + 1);
        throw Error(number, steps + 1);
    }

    public void OnFitStart(FitContext fit) => steps = fit.Position.TotalSteps;

    public void OnStepEnd(FitContext fit, StepInfo info) => Check(info);

    /// <summary>Called after each step, on every rank.</summary>
    /// <exception cref="InvalidOperationException">The step's loss is NaN or infinite.</exception>
    public void Check(StepInfo step)
    {
        steps = step.Step;
        if (float.IsFinite(step.Loss)) began = false;
        else if (!leavesOut) throw Error(step.Loss, step.Step);
    }

    /// <summary>Called after training: damage from the last update shows only here.</summary>
    /// <exception cref="InvalidOperationException">The loss is NaN or infinite.</exception>
    public void Check(EvaluationReport evaluation, long steps)
    {
        if (double.IsFinite(evaluation.Loss)) return;
        throw new DivergenceException($"the loss on the held-out data is {evaluation.Loss} after step {steps}; {Remedy}");
    }

    // Continuing would learn nothing, because every step would see the same weights or NaN.
    private string FirstStepRemedy => UsesFloat16
        ? Float16Remedy
        : "no update has preceded it, so pass --detect-anomaly to find the samples and the layer";

    private string Remedy => (UsesFloat16 ? $"{Float16Remedy}; otherwise, {rateAdvice}" : RemedyFor(rateAdvice, allowsNonFinite: false))
        + (AdviseOnLossyMethods?.Invoke() is { } lossy ? $"; if that does not help, {lossy}" : "");

    private DivergenceException Error(double value, long step) =>
        new($"the loss is {value} in step {step}{Where()}; {(step == 1 ? FirstStepRemedy : Remedy)}");

    private string Where()
    {
        if (group is null) return $" on rank {rank}";
        var all = new byte[group.WorldSize];
        group.AllGather([began ? (byte)1 : (byte)0], all.AsSpan());
        int[] where = [.. Enumerable.Range(0, all.Length).Where(other => all[other] != 0)];
        // A loss that ranks compute together is no one's own.
        return where.Length == 0 || where.Length == all.Length ? " on every rank" : $" on rank {RankList.Format(where)}";
    }
}
