using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>Sends a checkpoint from the one rank that can read it to all others, for hosts that share no storage.</summary>
/// <remarks>
/// The <em>holder</em> broadcasts the checkpoint's index, and then sends tensor after tensor. Every rank collects the <em>parts</em>
/// (shards or copies of a tensor) that it receives, and so gets a checkpoint that reads from memory.
/// <list type="bullet">
/// <item>The parts of a sharded or replicated tensor are broadcast.</item>
/// <item>Per-rank state, such as a compression residual, has one <em>copy</em> for each rank that saved. The holder broadcasts the value
/// that a rank without a copy would load, such as the mean (see <see cref="Reshard"/>), and sends each copy only to its rank.</item>
/// </list>
/// </remarks>
/// <param name="groups">The process groups of the ranks that train together.</param>
/// <param name="holder">The rank that has the checkpoint.</param>
/// <param name="strategy">The strategy, whose rank selects the local copy of per-rank state.</param>
internal sealed class CheckpointDelivery(ProcessGroup[] groups, int holder, Strategy strategy)
{
    private readonly RankRoutes routes = new(groups);
    private readonly PeriodicBarrier barrier = new(groups);

    // The first error that the holder has had in reading the checkpoint; null if there was none.
    private string? damage;

    private bool IsHolder => routes.Rank == holder;

    /// <summary>Returns the checkpoint on every rank, and the reason why it is unusable if it is damaged. Collective.</summary>
    /// <param name="local">The checkpoint on the holder, and null on the others.</param>
    /// <param name="storage">The storage, which the other ranks use only for the checkpoint's name.</param>
    public (Checkpoint Checkpoint, string? Damage) Run(Checkpoint? local, CheckpointStorage storage)
    {
        byte[] indexBytes = BroadcastIndex(local?.Index.Write() ?? []);
        Checkpoint checkpoint = local ?? new(storage, CheckpointIndex.Read(indexBytes, $"the checkpoint of rank {holder}"));

        // Several ranks need the same copy if they hold parts of one model replica.
        IReadOnlyList<int> copies = ValueCollectives.AllGather(groups, strategy.Rank).Values;
        ILookup<int, int> ranksByCopy = Enumerable.Range(0, copies.Count).ToLookup(rank => copies[rank]);

        // Copies go straight to their ranks only if they make up over half of the checkpoint. Small ones, such as random generators, are
        // not worth a connection from the holder to every rank, so other ranks forward them.
        bool isDirect = checkpoint.Index.Bytes > 2 * checkpoint.Index.Tensors.Sum(static tensor => (double)tensor.Bytes);

        List<(string, IEnumerable<SavedPart>)> received = [];
        foreach (SavedTensor tensor in checkpoint.Index.Tensors)
        {
            IReadOnlyList<SavedPart> parts = checkpoint.State[tensor.Name];
            List<SavedPart> localParts = [];
            BroadcastCommonParts(checkpoint, tensor, parts, localParts);
            // Under the rules Averaged and Dropped, a rank resumes from its copy only if the world size is unchanged.
            bool needsCopies = tensor.StateRule == StateRule.PerRank || tensor.Copies == strategy.WorldSize;
            foreach (SavedPart part in parts.Where(part => needsCopies && part.Placement.IsRankCopy))
            {
                foreach (int recipient in ranksByCopy[part.Placement.Index]) SendCopy(part, recipient, isDirect, localParts);
            }

            received.Add((tensor.Name, localParts));
        }

        damage = ValueCollectives.AllGather(groups, damage).Values[holder];
        return (checkpoint.ReplaceParts(received), damage);
    }

    private byte[] BroadcastIndex(byte[] indexBytes)
    {
        int length = ValueCollectives.AllGather(groups, indexBytes.Length).Values[holder];
        Array.Resize(ref indexBytes, length);
        foreach (StateMessages.Peer root in routes.ListRoots(holder)) root.Group.Broadcast(indexBytes.AsSpan(), root.Rank);
        return indexBytes;
    }

    /// <summary>
    /// Broadcasts the values of a tensor that all ranks receive: its parts, or for per-rank state the stand-in for a copy.
    /// </summary>
    private void BroadcastCommonParts(Checkpoint checkpoint, SavedTensor tensor, IReadOnlyList<SavedPart> parts, List<SavedPart> localParts)
    {
        if (!parts[0].Placement.IsRankCopy)
        {
            foreach (SavedPart part in parts) Broadcast(part.Placement, part.Read);
        }
        else if (tensor.StateRule != StateRule.Dropped)
        {
            Broadcast(new(TensorSlice.Whole(tensor.Shape), tensor.StateRule), () => checkpoint.Read(tensor.Name)!.DetachFromDisposeScope());
        }

        void Broadcast(Placement placement, Func<Tensor> read)
        {
            Tensor value = ReadOrAllocate(placement, tensor.Type, read);
            foreach (StateMessages.Peer root in routes.ListRoots(holder)) StateMessages.RingBroadcast(root.Group, value, root.Rank);
            localParts.Add(new PartInMemory(value, placement));
            barrier.Add(placement.Slice.Count * tensor.Type.ElementSize());
        }
    }

    /// <summary>Sends one copy from the holder to its recipient. All ranks call this, and those on the route forward the copy.</summary>
    private void SendCopy(SavedPart part, int recipient, bool isDirect, List<SavedPart> localParts)
    {
        (StateMessages.Peer? source, StateMessages.Peer? target) = routes.FindNeighbours(holder, recipient, isDirect);
        if (IsHolder || source is not null)
        {
            Tensor value = ReadOrAllocate(part.Placement, part.Type, part.Read);
            StateMessages.Relay(value, source, target);
            if (routes.Rank == recipient) localParts.Add(new PartInMemory(value, part.Placement));
            else value.Dispose();
        }

        barrier.Add(part.Placement.Slice.Count * part.Type.ElementSize());
    }

    /// <summary>Returns a part's values on the holder, and a buffer of zeros to receive them in on the other ranks.</summary>
    private Tensor ReadOrAllocate(Placement placement, ScalarType type, Func<Tensor> read)
    {
        try
        {
            if (IsHolder && damage is null) return read();
        }
        catch (InvalidDataException error)
        {
            // The other ranks expect every message, so they get zeros now and learn of the damage at the end.
            damage = error.Message;
        }

        return StateMemory.Empty([placement.Slice.Count], type).zero_();
    }
}
