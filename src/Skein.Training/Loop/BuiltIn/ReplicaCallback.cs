using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Checks that all ranks have identical parameters and optimizer state, at the interval of <see cref="Trainer{TBatch}.VerifyReplicas"/>.
/// One instance serves all fits of the trainer.
/// </summary>
internal sealed class ReplicaCallback(TrainerState state) : ITrainerCallback
{
    private long verifiedStep = -1;

    /// <summary>The number of steps between comparisons; null turns them off.</summary>
    public long? EverySteps { get; set; }

    /// <summary>Called if the strategy has no identical replicas to compare. The default throws.</summary>
    public Action<Strategy> NothingToCompare { get; set; } = ThrowNotSupported;

    /// <summary>Whether the current state may be saved: the replicas have been compared at this step, or comparisons are off.</summary>
    public bool IsVerified => EverySteps is null || verifiedStep == state.Position.TotalSteps;

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        if (fit.Position.TotalSteps % EverySteps == 0) Verify();
    }

    /// <summary>
    /// Compares the replicas even if this step is already verified, because the program may have changed them since. Collective.
    /// </summary>
    public void VerifyAgain()
    {
        verifiedStep = -1;
        Verify();
    }

    /// <summary>Compares the replicas, at most once per step. Collective.</summary>
    /// <exception cref="ReplicaMismatchException">The replicas differ.</exception>
    public void Verify()
    {
        if (IsVerified) return;
        IReadOnlyList<ParameterHolder> holders = state.Strategy.Layout.Holders(state.Model);
        IEnumerable<StateTensor> learned =
        [
            .. holders.SelectMany(static holder => holder.Parts("model", holder.Parameter)),
            .. OptimizerState.Of(state.Optimizer.Current!, holders),
        ];
        bool hasReplicas = ReplicaCheck.Run(state.Strategy, learned, state.Position.TotalSteps);
        if (!hasReplicas) NothingToCompare(state.Strategy);
        verifiedStep = state.Position.TotalSteps;
    }

    private static void ThrowNotSupported(Strategy strategy) => throw new NotSupportedException(
        $"{strategy.GetType().Name} keeps no identical parameter replicas between steps, so there is nothing to verify: do not set "
        + $"{nameof(Trainer.VerifyReplicas)}");
}
