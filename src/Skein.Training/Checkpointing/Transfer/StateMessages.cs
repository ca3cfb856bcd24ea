using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training.Checkpointing;

/// <summary>Moves contiguous tensors in host memory between ranks, in pieces that a rank passes on while the next ones arrive.</summary>
internal static unsafe class StateMessages
{
    /// <summary>The length of a message.</summary>
    public const int PieceBytes = 1 << 20;

    // Far from the tags of strategies and programs.
    private const int FirstTag = 0x5354_0000;

    /// <summary>Receives a tensor, sends it, or both.</summary>
    /// <param name="value">Filled if there is a source.</param>
    /// <param name="source">The rank that sends it; null if this rank has it.</param>
    /// <param name="target">The rank that gets it; null for none.</param>
    /// <param name="channel">Tells apart transfers whose order differs between the ranks.</param>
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

    /// <summary>Passes a tensor around the ring. Unlike in a broadcast's tree, no rank sends it more than once.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="value">Sent by the root, and filled on the ranks that lack it.</param>
    /// <param name="root">The rank that has it.</param>
    /// <param name="lacks">Tells which other ranks take part; null for all.</param>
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

/// <summary>Synchronizes all ranks now and then during a long transfer, so that those who only wait do not time out.</summary>
internal sealed class PeriodicBarrier(params ProcessGroup[] groups)
{
    /// <summary>The bytes between two synchronizations.</summary>
    public const long IntervalBytes = 64 << 20;

    private long moved;

    /// <summary>Counts bytes that any ranks have moved. Collective.</summary>
    public void Add(long bytes)
    {
        moved += bytes;
        if (moved < IntervalBytes) return;
        moved = 0;
        foreach (ProcessGroup group in groups) group.Barrier();
    }
}
