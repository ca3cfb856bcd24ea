using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Lays out each rank's state tensors in one flat buffer, for the in-memory backups of <see cref="StateMirror"/>. The same on all ranks;
/// immutable.
/// </summary>
/// <remarks>
/// A rank's buffer is <c>[mirrored tensors | other tensors]</c>. A tensor is <em>mirrored</em> if it needs a backup: if it is per-rank
/// state, or if so few ranks have it that all of them may be lost. The other tensors are replicated on enough ranks to survive anyway.
/// <para>
/// The mirrored region is cut into blocks of one size on all ranks, from which <see cref="Stripes"/> computes the copies or parity that
/// other ranks store.
/// </para>
/// </remarks>
internal sealed class MirrorLayout
{
    // An offset that suits every dtype.
    private const int Alignment = 64;

    // For each rank, the slot of each of its tensors.
    private readonly Slot[][] ranks;

    // Per-rank state, such as a compression residual, is a numbered copy on each rank. Slots describe it as copy 0, so that ranks with
    // equal tensors can share one array of slots. These are the real numbers, by rank.
    private readonly int[] copyNumbers;

    private MirrorLayout(Slot[][] ranks, int[] copyNumbers, int blocks)
    {
        this.copyNumbers = copyNumbers;
        this.ranks = ranks;
        BlockBytes = RoundUp((MaxEndOf(static slot => slot.IsMirrored) + blocks - 1) / blocks);
        LocalBytes = Math.Max(BlockBytes * blocks, MaxEndOf(static _ => true));

        long MaxEndOf(Func<Slot, bool> filter) =>
            ranks.SelectMany(slots => slots.Where(filter)).Select(static slot => slot.End).DefaultIfEmpty().Max();
    }

    /// <summary>The number of ranks.</summary>
    public int Ranks => ranks.Length;

    /// <summary>The size of each of the blocks that a rank's mirrored tensors are split into.</summary>
    public long BlockBytes { get; }

    /// <summary>The size of a rank's buffer, including the blocks' padding.</summary>
    public long LocalBytes { get; }

    /// <summary>All-gathers the descriptions of the ranks' tensors, and creates the layout. Collective.</summary>
    public static MirrorLayout Create(ProcessGroup group, IReadOnlyList<StateTensor> localParts, Stripes stripes)
    {
        int copy = localParts.FirstOrDefault(static part => part.Placement.IsRankCopy)?.Placement.Index ?? 0;
        int[] copyNumbers = group.GatherObjects(copy);
        IEnumerable<PartDescription> descriptions = localParts.Select(part => PartDescription.Of(part).ShiftCopy(-copy));
        PartDescription[][] partsByRank = RankLists.AllGather([group], descriptions);
        Dictionary<string, int> holderCounts =
            partsByRank.SelectMany(static parts => parts).CountBy(static part => part.Metadata.Identity).ToDictionary();
        var slots = partsByRank.Distinct().ToDictionary(static parts => parts, parts => Arrange(parts, IsMirrored));
        return new MirrorLayout(Array.ConvertAll(partsByRank, parts => slots[parts]), copyNumbers, stripes.Blocks);

        // Losses is the number of ranks that may be lost at once.
        bool IsMirrored(PartDescription part) => part.Metadata.IsRankCopy || holderCounts[part.Metadata.Identity] <= stripes.Losses;
    }

    /// <summary>Tells whether the rank's state still has the same parts.</summary>
    public bool Fits(int rank, IReadOnlyList<StateTensor> localParts) =>
        localParts.Count == ranks[rank].Length && localParts.Zip(ranks[rank]).All(static pair => pair.Second.Fits(pair.First));

    /// <summary>Copies a rank's state into a buffer of <see cref="LocalBytes"/>.</summary>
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

    /// <summary>Copies a rank's state out of a buffer: all tensors, or only the mirrored ones.</summary>
    public List<StateTensor> Read(int rank, nint memory, bool includesUnmirrored)
    {
        List<StateTensor> parts = [];
        foreach (Slot slot in ranks[rank].Where(slot => includesUnmirrored || slot.IsMirrored))
        {
            using Tensor view = slot.ViewIn(memory);
            parts.Add(slot.Part.ShiftCopy(copyNumbers[rank]).With(StateMemory.Copy(view)) with { Owner = rank });
        }

        return parts;
    }

    /// <summary>Assigns aligned offsets to a rank's tensors, the mirrored ones first.</summary>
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

    /// <summary>A tensor's byte offset in the buffer, and whether other ranks back it up.</summary>
    private sealed record Slot(PartDescription Part, long Start, bool IsMirrored)
    {
        public long End => Start + Part.Metadata.Bytes;

        public bool Fits(StateTensor part) => part.Kind == Part.Kind && part.Parameter == Part.Parameter
            && part.Type == Part.Metadata.Type && part.Placement.Slice.Count == Part.Metadata.Count;

        public Tensor ViewIn(nint memory) => BorrowedTensor.Create(memory + (nint)Start, Part.Metadata.Count, Part.Metadata.Type);
    }
}
