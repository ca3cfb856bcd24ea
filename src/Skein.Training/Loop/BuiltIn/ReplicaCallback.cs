using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;

namespace Skein.Training;

/// <summary>Compares the ranks' replicas at the interval of <see cref="Trainer{TBatch}.VerifyReplicas"/>. It spans all fits.</summary>
internal sealed class ReplicaCallback(TrainerState state) : ITrainerCallback
{
    private long verifiedStep = -1;

    /// <summary>The steps between comparisons; null for none.</summary>
    public long? EverySteps { get; set; }

    /// <summary>Called when the ranks have no replicas to compare. By default, that ends the fit.</summary>
    public Action<Strategy> NothingToCompare { get; set; } = ThrowNotSupported;

    /// <summary>Whether the current state may be kept: it has been compared, or comparing is off.</summary>
    public bool IsVerified => EverySteps is null || verifiedStep == state.Position.TotalSteps;

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        if (fit.Position.TotalSteps % EverySteps == 0) Verify();
    }

    /// <summary>Compares the replicas even if this step's were compared, as the program may have changed them. Collective.</summary>
    public void VerifyAgain()
    {
        verifiedStep = -1;
        Verify();
    }

    /// <summary>Compares the replicas, at most once per step. Collective.</summary>
    /// <exception cref="ReplicaMismatchException">They differ.</exception>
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
