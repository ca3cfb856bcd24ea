using Skein.Collectives.Chaos;
using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;

namespace Skein.Training;

/// <content>What goes wrong on purpose, and what notices when something goes wrong unseen.</content>
public partial class Trainer<TBatch>
{
    private long comparedAfter;

    private void SufferFaults(StepBatch batch)
    {
        InjectedFaults faults = InjectedFaults.OfThisProcess;
        faults.BeforeStep(Position.TotalSteps + 1, draw => BitFlip.In(Strategy.Layout.Holders(model), draw));
        batch.Slowdown = Slowdown * faults.Slowdown;
    }

    /// <summary>Compares the ranks' copies where that is asked for, once after a step. Collective.</summary>
    private void CompareReplicas()
    {
        if (VerifyReplicas is null || comparedAfter == Position.TotalSteps) return;
        IReadOnlyList<ParameterHolder> holders = Strategy.Layout.Holders(model);
        IEnumerable<StateTensor> learned =
            [.. holders.SelectMany(static holder => holder.Parts("model", holder.Parameter)), .. OptimizerState.Of(Optimizer!, holders)];
        ReplicaCheck.Run(Strategy, learned, Position.TotalSteps);
        comparedAfter = Position.TotalSteps;
    }
}
