using System.Runtime.InteropServices;
using Skein.Collectives;
using Skein.Collectives.Memory;
using Skein.Training.Checkpointing;

namespace Skein.Training.Elastic;

/// <summary>The state of a rank after one step, and the parity of others' state after the same step. Its memory is used again.</summary>
internal sealed unsafe class MirroredStep : IDisposable
{
    private nint memory;
    private long capacity;
    private int rank;
    private MirrorLayout? layout;

    /// <summary>The step; -1 while there is none with all its parity.</summary>
    public long Step { get; private set; } = -1;

    /// <summary>The description that others get of it; null while it is not whole.</summary>
    public Summary? Description => Step < 0 ? null : new Summary(Step, rank, layout!.Ranks);

    private nint Parity => memory + (nint)layout!.LocalBytes;

    /// <summary>Takes this rank's state, in the place of what it was.</summary>
    public void CopyState(MirrorLayout layout, int rank, Stripes stripes, IReadOnlyList<StateTensor> localParts)
    {
        Invalidate();
        (this.layout, this.rank) = (layout, rank);
        long bytes = layout.LocalBytes + (stripes.Losses * layout.BlockBytes);
        if (bytes > capacity)
        {
            Dispose();
            memory = (nint)NativePages.Allocate((nint)bytes);
            capacity = bytes;
        }

        layout.Write(rank, localParts, memory);
    }

    /// <summary>Gives parity of it to others, and gets theirs. Collective.</summary>
    public void ExchangeParity(ProcessGroup group, Stripes stripes, long step)
    {
        stripes.ExchangeParity(group, memory, Parity, layout!.BlockBytes);
        Step = step;
    }

    /// <summary>
    /// Returns copies of what this rank had, and of what lost ranks had that this one makes anew, unless too many are lost. Collective over
    /// those that are left.
    /// </summary>
    /// <param name="group">The ranks of today.</param>
    /// <param name="stripes">Those of the former ranks.</param>
    /// <param name="newRanks">Where in <paramref name="group"/> the former ranks are, in order of rank; -1 if lost.</param>
    public IReadOnlyList<StateTensor> Recover(ProcessGroup group, Stripes stripes, int[] newRanks)
    {
        var parts = new List<StateTensor>(layout!.Read(rank, memory, includesUnmirrored: true));
        if (!stripes.CanRebuild(newRanks)) return parts;
        foreach (int lost in Enumerable.Range(0, newRanks.Length).Where(formerRank => newRanks[formerRank] < 0))
        {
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

    /// <summary>Frees no memory, for the next step to use.</summary>
    public void Invalidate() => Step = -1;

    public void Dispose()
    {
        NativeMemory.AlignedFree((void*)memory);
        (memory, capacity, Step) = (0, 0, -1);
    }

    /// <summary>A step that a rank can go back to.</summary>
    /// <param name="Step">After which it was so.</param>
    /// <param name="Rank">The rank's number then.</param>
    /// <param name="Ranks">How many there were.</param>
    public sealed record Summary(long Step, int Rank, int Ranks);
}
