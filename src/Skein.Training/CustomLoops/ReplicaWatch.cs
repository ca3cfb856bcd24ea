using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Keeps the replicas of a <see cref="DistributedLoop"/> equal when the program changes weights on some ranks, as in
/// <c>if (loop.IsMain) model.load(best)</c>. The main rank stands for the single process, so its weights win.
/// </summary>
internal sealed class ReplicaWatch(LoopJob job, LoopNegotiator negotiator)
{
    private const int Interval = 100;

    // Under ZeRO stage 3 there are no replicas, and a write to the parameters throws.
    private bool HasReplicas => job.Generation.Group.WorldSize > 1 && !job.Generation.Strategy.Layout.ForwardIsCollective;

    /// <summary>Returns whether the ranks compare their weights at a boundary inside a loop, as they do at its edges.</summary>
    public bool IsDue(LoopLevel level) => level.Index % Interval == 0 && HasReplicas;

    /// <summary>Returns a checksum of some elements of every parameter.</summary>
    public uint ComputeChecksum() =>
        HasReplicas ? BatchReader<Tensor[]>.ChecksumOf([.. job.Models.All.SelectMany(static model => model.Parameters)], 0) : 0;

    /// <summary>After a meeting of all ranks: gives them the main rank's weights, if their checksums differ. Collective.</summary>
    public void Synchronize(LoopLevel level, bool isMajorBoundary)
    {
        bool differ = false;
        foreach (LoopProposal rank in negotiator.Proposals) differ |= rank.Value != negotiator.Selected.Value;
        if (!differ) return;

        bool isAfterIteration = level.Index > 0 && level.Kind != LoopKind.Epochs;
        if (isAfterIteration && !level.HasTrained)
        {
            job.Fail(new InvalidOperationException(
                "the ranks' weights have drifted apart in a loop that never called Step, so they do not train one model: replace "
                + "loss.backward() and optimizer.step() with loop.Step(loss)"));
        }

        foreach (LoopModel model in job.Models.All) Replicas.Unify(job.Generation.Group, [.. model.Parameters, .. model.Module.buffers()]);
        if (!isAfterIteration && isMajorBoundary) return;
        job.Warn("the ranks have trained with different weights, and now all take those of rank 0: between two steps, load or change "
            + "weights on every rank alike");
    }
}
