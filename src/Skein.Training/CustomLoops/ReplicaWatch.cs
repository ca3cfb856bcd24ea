using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Keeps the model replicas of a <see cref="DistributedLoop"/> equal when the program changes weights on only some ranks, as in <c>if
/// (loop.IsMain) model.load(best)</c>. The ranks compare checksums of their weights. If those differ, rank 0 broadcasts its weights,
/// because it plays the part of the single process that the program was written for.
/// </summary>
internal sealed class ReplicaWatch(LoopJob job, LoopNegotiator negotiator)
{
    private const int Interval = 100;

    // Under ZeRO stage 3 there are no replicas, and a write to the parameters throws.
    private bool HasReplicas => job.Group.WorldSize > 1 && !job.Generation.Strategy.Layout.ForwardIsCollective;

    /// <summary>
    /// Returns whether the periodic comparison is due. The ranks also compare at every <em>major</em> boundary: the start or end of a loop,
    /// and between epochs.
    /// </summary>
    public bool IsDue(LoopLevel level) => level.Index % Interval == 0 && HasReplicas;

    /// <summary>Returns a checksum of some elements of every parameter.</summary>
    public uint ComputeChecksum() =>
        HasReplicas ? BatchReader<Tensor[]>.ChecksumOf([.. job.Models.All.SelectMany(static model => model.Parameters)], 0) : 0;

    /// <summary>
    /// Broadcasts rank 0's weights if the checksums in the latest negotiation differ. All ranks must be at this boundary. Collective.
    /// </summary>
    public void Synchronize(LoopLevel level, bool isMajorBoundary)
    {
        bool differ = false;
        foreach (LoopProposal proposal in negotiator.Proposals) differ |= proposal.Value != negotiator.Selected.Value;
        if (!differ) return;

        bool isAfterIteration = level.Index > 0 && level.Kind != LoopKind.Epochs;
        if (isAfterIteration && !level.HasTrained)
        {
            job.Fail(new InvalidOperationException(
                "the ranks' weights have drifted apart in a loop that never called Step, so they do not train one model: replace "
                + "loss.backward() and optimizer.step() with loop.Step(loss)"));
        }

        foreach (LoopModel model in job.Models.All) Replicas.Unify(job.Group, [.. model.Parameters, .. model.Module.buffers()]);
        // Changing the weights between two loops or epochs is normal, and needs no warning.
        if (!isAfterIteration && isMajorBoundary) return;
        job.Warn("the ranks have trained with different weights, and now all take those of rank 0: between two steps, load or change "
            + "weights on every rank alike");
    }
}
