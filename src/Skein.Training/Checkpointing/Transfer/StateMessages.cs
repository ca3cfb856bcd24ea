using static TorchSharp.torch;

namespace Skein.Training.Checkpointing.Transfer;

/// <summary>
/// Sends and receives contiguous CPU tensors of training state between ranks. A tensor travels in pieces, so that a rank can forward one
/// piece while the next ones arrive.
/// </summary>
internal static unsafe class StateMessages
{
    /// <summary>The size of a piece.</summary>
    public const int PieceBytes = 1 << 20;

    // Far from the tags of strategies and programs.
    private const int FirstTag = 0x5354_0000;

    /// <summary>Receives a tensor, sends it, or both.</summary>
    /// <param name="value">The tensor, which is overwritten if there is a source.</param>
    /// <param name="source">The rank to receive from; null if this rank has the values.</param>
    /// <param name="target">The rank to send to; null for none.</param>
    /// <param name="channel">An offset to the message tag, which separates transfers whose order differs between the ranks.</param>
    public static void Relay(Tensor value, Peer? source, Peer? target, int channel = 0)
    {
        foreach ((nint address, int length) in ListPieces(value)) Relay(new Span<byte>((void*)address, length), source, target, channel);
    }

    /// <summary>Receives one message, sends it, or both.</summary>
    public static void Relay(Span<byte> piece, Peer? source, Peer? target, int channel = 0)
    {
        target?.Group.PrepareToSend(target.Rank);
        source?.Group.Recv(piece, source.Rank, FirstTag + channel);
        target?.Group.Send<byte>(piece, target.Rank, FirstTag + channel);
    }

    /// <summary>Starts to send a tensor, which must live until the returned handles have completed.</summary>
    public static List<CollectiveHandle> BeginSend(Tensor value, Peer target, int channel = 0)
    {
        List<CollectiveHandle> sends = [];
        foreach ((nint address, int length) in ListPieces(value))
        {
            // If the caller throws, only the pending send keeps the tensor from being finalized.
            var piece = new SharedBuffer<byte>(address, length, _ => GC.KeepAlive(value));
            sends.Add(target.Group.SendAsync<byte>(piece.Memory, target.Rank, FirstTag + channel));
        }

        return sends;
    }

    /// <summary>Broadcasts a tensor along the ring of ranks. Unlike in a tree broadcast, no rank sends it more than once.</summary>
    /// <param name="group">The process group.</param>
    /// <param name="value">The tensor, which the root sends and the other participants overwrite.</param>
    /// <param name="root">The rank that has the values.</param>
    /// <param name="lacks">Returns whether a rank needs the values; null for all ranks.</param>
    public static void RingBroadcast(ProcessGroup group, Tensor value, int root, Func<int, bool>? lacks = null)
    {
        if (!Participates(group.Rank)) return;
        Peer? source = group.Rank == root ? null : FindNeighbour(group.WorldSize - 1);
        Peer next = FindNeighbour(1);
        Relay(value, source, next.Rank == root ? null : next);

        bool Participates(int rank) => rank == root || lacks is null || lacks(rank);

        Peer FindNeighbour(int stride)
        {
            int rank = (group.Rank + stride) % group.WorldSize;
            while (!Participates(rank)) rank = (rank + stride) % group.WorldSize;
            return new(group, rank);
        }
    }

    private static IEnumerable<(nint Address, int Length)> ListPieces(Tensor value)
    {
        long bytes = value.numel() * value.ElementSize;
        for (long start = 0; start < bytes; start += PieceBytes)
        {
            yield return (BorrowedTensor.Address(value) + (nint)start, (int)Math.Min(PieceBytes, bytes - start));
        }
    }

    /// <summary>A rank of a group.</summary>
    internal sealed record Peer(ProcessGroup Group, int Rank);
}

/// <summary>Runs a barrier at intervals during a long transfer, so that the ranks which only wait do not time out.</summary>
internal sealed class PeriodicBarrier(params ProcessGroup[] groups)
{
    /// <summary>The bytes that are transferred between two barriers.</summary>
    public const long IntervalBytes = 64 << 20;

    private long moved;

    /// <summary>Counts transferred bytes, and runs a barrier if one is due. All ranks call it with the same count.</summary>
    public void Add(long bytes)
    {
        moved += bytes;
        if (moved < IntervalBytes) return;
        moved = 0;
        foreach (ProcessGroup group in groups) group.Barrier();
    }
}
