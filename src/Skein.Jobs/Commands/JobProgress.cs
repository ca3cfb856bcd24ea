using static System.FormattableString;

namespace Skein.Jobs;

/// <summary>The latest step of a running job.</summary>
/// <param name="Step">The number of completed steps, of the kind that <see cref="StepName"/> gives.</param>
/// <param name="Loss">That step's training loss; NaN if it is not finite, or if differential privacy withholds it.</param>
public readonly record struct JobProgress(long Step, double Loss)
{
    /// <summary>The zero-based epoch; 0 in a job without epochs, such as trees or a federation.</summary>
    public int Epoch { get; init; }

    /// <summary>The number of epochs that the job runs unless it stops early; 0 in a job without epochs.</summary>
    public int Epochs { get; init; }

    /// <summary>The number of steps that the job takes unless it stops early; null if it is unknown.</summary>
    public long? Steps { get; internal init; }

    /// <summary>
    /// What the job counts: <c>step</c> for a network, <c>round</c> for trees, forecasts and federations, <c>candidate</c> for a blend,
    /// <c>iteration</c> for a recommender, <c>pass</c> for spikes, and <c>part</c> for a map.
    /// </summary>
    public string StepName { get => field ?? StepPlan.OptimizerStep; internal init; }

    private bool StopsEarly { get; init; }

    private string? Candidate { get; init; }

    /// <summary>Returns a line such as <c>epoch 2/10  step 45/230  loss 0.3127</c>, the same in every culture.</summary>
    public override string ToString()
    {
        string line = Invariant($"{StepName} {Step}");
        if (Epoch < Epochs) line = Invariant($"epoch {Epoch + 1}/{Epochs}  {line}");
        if (Step <= Steps) line += Invariant($"{(StopsEarly ? " of at most " : "/")}{Steps}");
        if (Candidate is not null) line += $" ({Notice.Printable(Candidate)})";
        return double.IsNaN(Loss) ? line : Invariant($"{line}  loss {Loss:0.0000}");
    }

    internal static JobProgress At(StepPlan plan, long step, double? loss, int epoch = 0) => new(step, loss ?? double.NaN)
    {
        Epoch = epoch,
        Epochs = plan.Epochs ?? 0,
        Steps = plan.Steps,
        StepName = plan.StepName,
        StopsEarly = plan.StopsEarly,
        Candidate = plan.FindCandidate(step),
    };
}
