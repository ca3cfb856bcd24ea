using System.Runtime.InteropServices;
using Skein.Core.Memory;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>
/// One in-memory backup of an elastic job, as one rank stores it: the rank's state after a step, followed by parity blocks (or full copies)
/// of other ranks' state after the same step. Later backups reuse the memory.
/// </summary>
/// <remarks>
/// <see cref="StateMirror"/> makes a backup with <see cref="CopyState"/> and then <see cref="ExchangeParity"/>, and calls
/// <see cref="Recover"/> after a failure. The memory has three parts:
/// 1. The rank's "mirrored" tensors, which too few other ranks have, such as its ZeRO shards. They are split into equal blocks.
/// 2. Its "unmirrored" tensors, which are replicated on enough ranks to survive anyway.
/// 3. One parity block for each failure to survive, computed from other ranks' blocks as in RAID 5.
/// <see cref="MirrorLayout"/> places the tensors, and <see cref="Stripes"/> computes the parity and rebuilds lost blocks from it.
/// </remarks>
internal sealed unsafe class MirroredStep : IDisposable
{
    private nint memory;
    private long capacity;
    // This rank's number when the backup was made. A recovery renumbers the ranks.
    private int rank;
    private MirrorLayout? layout;

    /// <summary>The step of the backup; -1 while there is none, or its parity is incomplete.</summary>
    public long Step { get; private set; } = -1;

    /// <summary>The summary that other ranks get during a recovery; null while the backup is incomplete.</summary>
    public Summary? Description => Step < 0 ? null : new Summary(Step, rank, layout!.Ranks);

    private nint Parity => memory + (nint)layout!.LocalBytes;

    /// <summary>Replaces the backup by a copy of this rank's state. It is complete only after <see cref="ExchangeParity"/>.</summary>
    public void CopyState(MirrorLayout layout, int rank, Stripes stripes, IReadOnlyList<StateTensor> localParts)
    {
        Invalidate();
        this.layout = layout;
        this.rank = rank;
        long bytes = layout.LocalBytes + (stripes.Losses * layout.BlockBytes);
        if (bytes > capacity)
        {
            Dispose();
            memory = (nint)NativePages.Allocate((nint)bytes);
            capacity = bytes;
        }

        layout.Write(rank, localParts, memory);
    }

    /// <summary>Sends this rank's blocks to other ranks, and computes the parity of the blocks that it receives. Collective.</summary>
    public void ExchangeParity(ProcessGroup group, Stripes stripes, long step)
    {
        stripes.ExchangeParity(group, memory, Parity, layout!.BlockBytes);
        Step = step;
    }

    /// <summary>
    /// Returns copies of this rank's state, and of the lost ranks' state that this rank rebuilds. Nothing is rebuilt if too many ranks are
    /// lost. Collective over the survivors.
    /// </summary>
    /// <param name="group">The new process group.</param>
    /// <param name="stripes">The parity layout of the former ranks.</param>
    /// <param name="newRanks">Each former rank's number in <paramref name="group"/>; -1 if it is lost.</param>
    public IReadOnlyList<StateTensor> Recover(ProcessGroup group, Stripes stripes, int[] newRanks)
    {
        List<StateTensor> parts = layout!.Read(rank, memory, includesUnmirrored: true);
        if (!stripes.CanRebuild(newRanks)) return parts;
        foreach (int lost in Enumerable.Range(0, newRanks.Length).Where(formerRank => newRanks[formerRank] < 0))
        {
            // All survivors run the rebuild, but only one, the builder, receives the lost rank's blocks.
            bool isBuilder = stripes.BuilderOf(lost, newRanks) == rank;
            nint rebuilt = isBuilder ? (nint)NativePages.Allocate((nint)(stripes.Blocks * layout.BlockBytes)) : 0;
            try
            {
                stripes.Rebuild(group, newRanks, lost, memory, Parity, layout.BlockBytes, rebuilt);
                if (isBuilder) parts.AddRange(layout.Read(lost, rebuilt, includesUnmirrored: false));
            }
            finally
            {
                NativeMemory.AlignedFree((void*)rebuilt);
            }
        }

        return parts;
    }

    /// <summary>Discards the backup, but retains its memory for the next one.</summary>
    public void Invalidate() => Step = -1;

    public void Dispose()
    {
        NativeMemory.AlignedFree((void*)memory);
        memory = 0;
        capacity = 0;
        Step = -1;
    }

    /// <summary>Describes a backup that a rank can go back to.</summary>
    /// <param name="Step">The step after which the backup was made.</param>
    /// <param name="Rank">The rank's number at that time.</param>
    /// <param name="Ranks">The world size at that time.</param>
    public sealed record Summary(long Step, int Rank, int Ranks);
}
