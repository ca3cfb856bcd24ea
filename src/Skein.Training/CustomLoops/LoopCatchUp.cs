using Skein.Training.Loop;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Lets a rank of local SGD count the steps that only other ranks have taken, so that all of them synchronize the same parameters next.
/// Such an <em>empty</em> step has no gradient, and changes no weight.
/// </summary>
internal sealed class LoopCatchUp(LoopJob job, LoopUpdates updates)
{
    /// <summary>Takes empty steps until the next step of an optimizer communicates.</summary>
    public void SkipToSynchronization(int optimizer)
    {
        while (!job.LocalSteps.DoesStepCommunicate(optimizer)) RunEmptyStep(optimizer);
    }

    /// <summary>Brings all ranks to the same step after a <c>break</c>, of which some have learned only later. Collective.</summary>
    public void AlignRanks()
    {
        if (!job.LocalSteps.AreActive) return;
        TrainerState state = job.Generation.State!.Trainer;
        double[][] stepsByRank = job.Generation.Strategy.Gather([state.Position.TotalSteps]);
        int furthestRank = stepsByRank.Index().MaxBy(static rank => rank.Item[0]).Index;
        long[] position = state.Position.ToNumbers();
        job.Group.Broadcast<long>(position, furthestRank);

        for (int optimizer = 0; optimizer < job.Models.Optimizers.Count; optimizer++)
        {
            LocalSgd strategy = job.Models.Optimizers[optimizer].Owner.LocalSgd!;
            long maxSteps = state.AllReduceMax(strategy.Steps);
            while (strategy.Steps < maxSteps) RunEmptyStep(optimizer);
        }

        state.Position = TrainingPosition.OfNumbers(position);
    }

    private void RunEmptyStep(int optimizer)
    {
        updates.DiscardGradients();
        updates.Run(loss: null, new UpdatePlan(optimizer, MaxNorm: null, Fraction: 0));
    }
}
