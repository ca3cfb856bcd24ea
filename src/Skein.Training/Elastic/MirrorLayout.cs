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

    private readonly Place[][] ranks;

    private MirrorLayout(Place[][] ranks, int blocks)
    {
        this.ranks = ranks;
        BlockBytes = RoundUp((LongestOf(static place => place.IsMirrored) + blocks - 1) / blocks);
        OwnBytes = Math.Max(BlockBytes * blocks, LongestOf(static _ => true));

        long LongestOf(Func<Place, bool> which) =>
            ranks.SelectMany(places => places.Where(which)).Select(static place => place.End).DefaultIfEmpty().Max();
    }

    /// <summary>The number of ranks.</summary>
    public int Ranks => ranks.Length;

    /// <summary>The length of each of the blocks that a rank's mirrored memory is cut into.</summary>
    public long BlockBytes { get; }

    /// <summary>The bytes that a rank needs for its own state, the blocks' padding included.</summary>
    public long OwnBytes { get; }

    /// <summary>Makes the layout for what the ranks have. Collective.</summary>
    public static MirrorLayout Of(ProcessGroup group, IReadOnlyList<StateTensor> own, Stripes stripes)
    {
        SurvivingState.Description[][] all = group.GatherObjects<SurvivingState.Description[]>(
            [.. own.Select(SurvivingState.Description.Of)]);
        Dictionary<string, int> copies = all.SelectMany(static parts => parts).CountBy(static part => part.Held.Identity).ToDictionary();
        return new MirrorLayout(
            [.. all.Select(parts => Arrange(parts, part => copies[part.Held.Identity] <= stripes.Losses))], stripes.Blocks);
    }

    /// <summary>Tells whether the rank's state still has the same parts.</summary>
    public bool Fits(int rank, IReadOnlyList<StateTensor> own) =>
        own.Count == ranks[rank].Length && own.Zip(ranks[rank]).All(static pair =>
            pair.First.Kind == pair.Second.Part.Kind && pair.First.Parameter == pair.Second.Part.Parameter
            && pair.First.Type == pair.Second.Part.Held.Type && pair.First.Placement.Slice.Count == pair.Second.Part.Held.Count);

    /// <summary>Copies a rank's state to memory of <see cref="OwnBytes"/>.</summary>
    public void Write(int rank, IReadOnlyList<StateTensor> own, nint memory)
    {
        using var noGradient = no_grad();
        foreach ((StateTensor part, Place place) in own.Zip(ranks[rank]))
        {
            using DisposeScope scope = NewDisposeScope();
            using Tensor copy = place.In(memory);
            HostStaging.Download(part.Value.detach().reshape(-1), copy);
        }
    }

    /// <summary>Reads a rank's state from such memory: all of it, or what others have parity of.</summary>
    public IEnumerable<StateTensor> Read(int rank, nint memory, bool all) => ranks[rank].Where(place => all || place.IsMirrored)
        .Select(place =>
    {
        using Tensor there = place.In(memory);
        return place.Part.With(StateMemory.Copy(there));
    });

    private static Place[] Arrange(SurvivingState.Description[] parts, Func<SurvivingState.Description, bool> isMirrored)
    {
        var places = new Place[parts.Length];
        long end = 0;
        foreach ((int index, SurvivingState.Description part) in parts.Index().OrderBy(entry => !isMirrored(entry.Item)))
        {
            places[index] = new Place(part, end, isMirrored(part));
            end = RoundUp(places[index].End);
        }

        return places;
    }

    private static long RoundUp(long bytes) => (bytes + Alignment - 1) / Alignment * Alignment;

    private sealed record Place(SurvivingState.Description Part, long Start, bool IsMirrored)
    {
        public long End => Start + Part.Held.Bytes;

        public Tensor In(nint memory) => BorrowedTensor.Create(memory + (nint)Start, Part.Held.Count, Part.Held.Type);
    }
}
