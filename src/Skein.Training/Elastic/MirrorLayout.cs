using Skein.Collectives;
using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// The state that each rank of a generation has to remember, and its place in the memory that others have parity of. What so many ranks
/// have that it outlives the losses lies behind that. The same on all ranks; immutable.
/// </summary>
internal sealed class MirrorLayout
{
    // Any element type may begin there.
    private const int Alignment = 64;

    private readonly Slot[][] ranks;

    // Each rank's copy of per-rank state. Its places describe copy 0, so that ranks can share them.
    private readonly int[] copies;

    private MirrorLayout(Slot[][] ranks, int[] copies, int blocks)
    {
        this.copies = copies;
        this.ranks = ranks;
        BlockBytes = RoundUp((MaxEndOf(static slot => slot.IsMirrored) + blocks - 1) / blocks);
        LocalBytes = Math.Max(BlockBytes * blocks, MaxEndOf(static _ => true));

        long MaxEndOf(Func<Slot, bool> filter) =>
            ranks.SelectMany(slots => slots.Where(filter)).Select(static slot => slot.End).DefaultIfEmpty().Max();
    }

    /// <summary>The number of ranks.</summary>
    public int Ranks => ranks.Length;

    /// <summary>The length of each of the blocks that a rank's mirrored memory is cut into.</summary>
    public long BlockBytes { get; }

    /// <summary>The bytes that a rank needs for its own state, the blocks' padding included.</summary>
    public long LocalBytes { get; }

    /// <summary>Makes the layout for what the ranks have. Collective.</summary>
    public static MirrorLayout Create(ProcessGroup group, IReadOnlyList<StateTensor> localParts, Stripes stripes)
    {
        int copy = localParts.FirstOrDefault(static part => part.Placement.IsRankCopy)?.Placement.Index ?? 0;
        int[] copies = group.GatherObjects(copy);
        PartDescription[][] partsByRank = RankLists.AllGather([group], localParts.Select(part => PartDescription.Of(part).ShiftCopy(-copy)));
        Dictionary<string, int> holders = partsByRank.SelectMany(static parts => parts).CountBy(static part => part.Held.Identity).ToDictionary();
        var slots = partsByRank.Distinct().ToDictionary(static parts => parts, parts => Arrange(parts, IsMirrored));
        return new MirrorLayout(Array.ConvertAll(partsByRank, parts => slots[parts]), copies, stripes.Blocks);

        bool IsMirrored(PartDescription part) => part.Held.IsRankCopy || holders[part.Held.Identity] <= stripes.Losses;
    }

    /// <summary>Tells whether the rank's state still has the same parts.</summary>
    public bool Fits(int rank, IReadOnlyList<StateTensor> localParts) =>
        localParts.Count == ranks[rank].Length && localParts.Zip(ranks[rank]).All(static pair =>
            pair.First.Kind == pair.Second.Part.Kind && pair.First.Parameter == pair.Second.Part.Parameter
            && pair.First.Type == pair.Second.Part.Held.Type && pair.First.Placement.Slice.Count == pair.Second.Part.Held.Count);

    /// <summary>Copies a rank's state to memory of <see cref="LocalBytes"/>.</summary>
    public void Write(int rank, IReadOnlyList<StateTensor> localParts, nint memory)
    {
        using var noGradient = no_grad();
        foreach ((StateTensor part, Slot slot) in localParts.Zip(ranks[rank]))
        {
            using DisposeScope scope = NewDisposeScope();
            using Tensor copy = slot.ViewIn(memory);
            HostStaging.Download(part.Value.detach().reshape(-1), copy);
        }
    }

    /// <summary>Reads a rank's state from such memory: all of it, or what others have parity of.</summary>
    public IEnumerable<StateTensor> Read(int rank, nint memory, bool includesUnmirrored) => ranks[rank].Where(slot => includesUnmirrored || slot.IsMirrored)
        .Select(slot =>
    {
        using Tensor view = slot.ViewIn(memory);
        return slot.Part.ShiftCopy(copies[rank]).With(StateMemory.Copy(view)) with { Owner = rank };
    });

    private static Slot[] Arrange(PartDescription[] parts, Func<PartDescription, bool> isMirrored)
    {
        var slots = new Slot[parts.Length];
        long end = 0;
        foreach ((int index, PartDescription part) in parts.Index().OrderBy(entry => !isMirrored(entry.Item)))
        {
            slots[index] = new Slot(part, end, isMirrored(part));
            end = RoundUp(slots[index].End);
        }

        return slots;
    }

    private static long RoundUp(long bytes) => (bytes + Alignment - 1) / Alignment * Alignment;

    private sealed record Slot(PartDescription Part, long Start, bool IsMirrored)
    {
        public long End => Start + Part.Held.Bytes;

        public Tensor ViewIn(nint memory) => BorrowedTensor.Create(memory + (nint)Start, Part.Held.Count, Part.Held.Type);
    }
}
