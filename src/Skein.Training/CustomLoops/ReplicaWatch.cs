using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Keeps the model replicas of a <see cref="DistributedLoop"/> equal when the program changes weights on only some ranks, as in <c>if
/// (loop.IsMain) model.load(best)</c>. The ranks compare checksums of their weights. If those differ between two loops or epochs, rank 0
/// broadcasts its weights, because it plays the part of the single process that the program was written for. If they differ between two
/// steps, the ranks have trained different models, and the job ends.
/// </summary>
internal sealed class ReplicaWatch(LoopJob job, LoopNegotiator negotiator)
{
    private const int Interval = 100;

    private bool hasSteppedLocally;

    // The step count at the latest comparison.
    private long comparedSteps = -1;

    // While ZeRO stage 3 has sharded the weights, there are no replicas, and a write to the parameters throws.
    private bool HasReplicas => job.Group.WorldSize > 1 && !job.WholeModels.AreSharded;

    // Local SGD compares before its first step after an average. Later, under auto, an optimizer that the loop does not know still has
    // another state on each rank, such as its momentum.
    private bool IsDifferenceHarmless =>
        comparedSteps == job.Generation.Steps || job.LocalSteps.AreActive || (hasSteppedLocally && job.Updates.AreUsed);

    /// <summary>Called at every boundary, to learn whether <c>auto</c> has ever chosen local steps.</summary>
    public void RecordLocalSteps() => hasSteppedLocally |= job.LocalSteps.AreActive;

    /// <summary>
    /// Returns whether a comparison is due: periodically, and after an evaluation between two steps, after which a program may load
    /// weights. The ranks also compare at every <em>major</em> boundary: the start or end of a loop, and between epochs.
    /// </summary>
    public bool IsDue(LoopLevel level) =>
        (level.Index % Interval == 0 || (level.HasTrained && comparedSteps == job.Generation.Steps)) && HasReplicas;

    /// <summary>Returns a checksum of some elements of every parameter.</summary>
    public uint ComputeChecksum() =>
        HasReplicas ? BatchReader<Tensor[]>.ChecksumOf([.. job.Models.All.SelectMany(static model => model.Parameters)], 0) : 0;

    /// <summary>
    /// Broadcasts rank 0's weights if the checksums in the latest negotiation differ. All ranks must be at this boundary. Collective.
    /// </summary>
    public void Synchronize(LoopLevel level)
    {
        bool differ = false;
        foreach (LoopProposal proposal in negotiator.Proposals) differ |= proposal.Value != negotiator.Selected.Value;
        if (differ)
        {
            RefuseDrift(level);
            Unify();
        }

        bool hasCompared = negotiator.Selected.Value != 0;
        if (hasCompared) comparedSteps = job.Generation.Steps;
    }

    /// <summary>Broadcasts rank 0's weights and buffers if the ranks' differ. Collective.</summary>
    public void Unify()
    {
        if (!HasReplicas) return;
        foreach (LoopModel model in job.Models.All) Replicas.Unify(job.Group, [.. model.Parameters, .. model.Module.buffers()]);
    }

    private void RefuseDrift(LoopLevel level)
    {
        // Changing the weights between two loops or epochs is normal.
        bool isAfterIteration = level is { HasIterated: true, Index: > 0, Kind: not LoopKind.Epochs };
        if (isAfterIteration && !level.HasTrained)
        {
            job.Fail(new InvalidOperationException(
                "the ranks' weights have drifted apart in a loop without a backward pass, so they do not train one model: compute each "
                + "update from the gradients of loss.backward(), or from values that loop.Mean, loop.Sum or loop.Gather have combined"));
        }

        if (isAfterIteration && !IsDifferenceHarmless)
        {
            job.Fail(new InvalidOperationException(
                $"the ranks have trained with different weights before step {job.Generation.Steps + 1}: between two steps, load or change "
                + "weights on every rank alike, not only if IsMain, and not by this rank's own samples or random numbers, as an "
                + "Embedding with max_norm does"));
        }
    }
}
