using Skein.Collectives;

namespace Skein.Training;

/// <summary>
/// The layout of a unit's parameters in its memory: one after the other, padded to a multiple of the ranks, and cut into equal shards (Zhao
/// et al. 2023, "PyTorch FSDP", section 3.2).
/// </summary>
internal sealed class UnitLayout
{
    // Each parameter, and each shard, starts on a cache line whatever the element type.
    private const int Alignment = 64;

    private readonly (long Offset, long Length)[] places;
    private readonly int rank;

    /// <param name="group">The ranks, of which each has a shard.</param>
    /// <param name="parameters">In their order; of one element type.</param>
    public UnitLayout(ProcessGroup group, IReadOnlyList<NamedParameter> parameters)
    {
        rank = group.Rank;
        places = new (long, long)[parameters.Count];
        long alignment = Alignment / parameters[0].Parameter.ElementSize;
        long length = 0;
        foreach ((int index, NamedParameter entry) in parameters.Index())
        {
            places[index] = (length, entry.Parameter.numel());
            length += RoundUp(places[index].Length, alignment);
        }

        ShardLength = RoundUp((length + group.WorldSize - 1) / group.WorldSize, alignment);
        Length = ShardLength * group.WorldSize;
    }

    /// <summary>Elements, padding included.</summary>
    public long Length { get; }

    /// <summary>Elements of each rank's shard.</summary>
    public long ShardLength { get; }

    /// <summary>Returns the element at which the values of a parameter, by its index, begin.</summary>
    public long OffsetOf(int parameter) => places[parameter].Offset;

    /// <summary>Returns how many elements of a parameter, by its index, lie in a rank's shard.</summary>
    public long CountInShard(int parameter, int shard)
    {
        (long offset, long length) = places[parameter];
        return Math.Max(0, Math.Min(offset + length, (shard + 1) * ShardLength) - Math.Max(offset, shard * ShardLength));
    }

    /// <summary>The parts that lie in this rank's shard.</summary>
    public IEnumerable<UnitPart> LocalParts => Parts(rank * ShardLength, ShardLength);

    /// <summary>Returns the parts that lie in a range of the memory; the rest of that is padding.</summary>
    public IEnumerable<UnitPart> Parts(long start, long count)
    {
        foreach ((int index, (long offset, long length)) in places.Index())
        {
            long from = Math.Max(offset, start), to = Math.Min(offset + length, start + count);
            if (from < to) yield return new UnitPart(index, from - offset, from - start, to - from);
        }
    }

    private static long RoundUp(long value, long unit) => (value + unit - 1) / unit * unit;
}

/// <summary>Elements of one parameter that lie in a range of the unit's memory.</summary>
/// <param name="Parameter">Its index.</param>
/// <param name="From">The first of its elements.</param>
/// <param name="Start">Where they begin in the range.</param>
/// <param name="Count">How many they are.</param>
internal readonly record struct UnitPart(int Parameter, long From, long Start, long Count);
