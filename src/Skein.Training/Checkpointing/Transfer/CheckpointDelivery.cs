using Skein.Collectives;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Sends a checkpoint from the one rank that can read it to all others, for hosts that share no storage.</summary>
/// <remarks>
/// Tensors that all ranks have in common are broadcast. For per-rank state, such as compression residuals, every rank receives the
/// reduction (such as the mean, see <see cref="Reshard"/>), and also its local copy if it may continue with that.
/// </remarks>
/// <param name="groups">The process groups of the ranks that train together.</param>
/// <param name="holder">The rank that has the checkpoint.</param>
/// <param name="strategy">The strategy, whose rank selects the local copy of per-rank state.</param>
internal sealed class CheckpointDelivery(ProcessGroup[] groups, int holder, Strategy strategy)
{
    private readonly RankRoutes routes = new(groups);
    private readonly PeriodicBarrier barrier = new(groups);
    private string? damage;

    private bool IsHolder => routes.Rank == holder;

    /// <summary>Returns the checkpoint on every rank, and the reason why it is unusable if it is damaged. Collective.</summary>
    /// <param name="local">The checkpoint on the holder, and null on the others.</param>
    /// <param name="storage">The storage, which the other ranks use only for the checkpoint's name.</param>
    public (Checkpoint Checkpoint, string? Damage) Run(Checkpoint? local, CheckpointStorage storage)
    {
        byte[] indexBytes = BroadcastIndex(local?.Index.Write() ?? []);
        Checkpoint checkpoint = local ?? new(storage, CheckpointIndex.Read(indexBytes, $"the checkpoint of rank {holder}"));
        IReadOnlyList<int> copies = ValueCollectives.AllGather(groups, strategy.Rank).Values;
        ILookup<int, int> ranksByCopy = Enumerable.Range(0, copies.Count).ToLookup(rank => copies[rank]);
        // Tiny per-rank state, such as a random generator, is forwarded. It is not worth a connection from the holder to every rank.
        bool isDirect = checkpoint.Index.Bytes > 2 * checkpoint.Index.Tensors.Sum(static tensor => (double)tensor.Bytes);

        List<(string, IEnumerable<SavedPart>)> received = [];
        foreach (SavedTensor tensor in checkpoint.Index.Tensors)
        {
            IReadOnlyList<SavedPart> parts = checkpoint.State[tensor.Name];
            List<SavedPart> localParts = [];
            BroadcastCommonParts(checkpoint, tensor, parts, localParts);
            // Averaged and dropped state continues from the local copy only if the world size is unchanged.
            bool mayContinue = tensor.StateRule == StateRule.PerRank || tensor.Copies == strategy.WorldSize;
            foreach (SavedPart part in parts.Where(part => mayContinue && part.Placement.IsRankCopy))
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
