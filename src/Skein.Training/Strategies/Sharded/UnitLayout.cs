namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// The layout of a sharding unit's flat buffer: its parameters are concatenated, padded to a multiple of the world size, and cut into equal
/// shards (Zhao et al. 2023, "PyTorch FSDP", section 3.2).
/// </summary>
internal sealed class UnitLayout
{
    // Each parameter, and each shard, starts on a cache line whatever the element type.
    private const int Alignment = 64;

    private readonly (long Offset, long Length)[] extents;
    private readonly int rank;

    /// <param name="group">The ranks, each of which has one shard.</param>
    /// <param name="parameters">The unit's parameters in order, all of one dtype.</param>
    public UnitLayout(ProcessGroup group, IReadOnlyList<NamedParameter> parameters)
    {
        rank = group.Rank;
        extents = new (long, long)[parameters.Count];
        long alignment = Alignment / parameters[0].Parameter.ElementSize;
        long length = 0;
        foreach ((int index, NamedParameter entry) in parameters.Index())
        {
            extents[index] = (length, entry.Parameter.numel());
            length += RoundUp(extents[index].Length, alignment);
        }

        ShardLength = RoundUp((length + group.WorldSize - 1) / group.WorldSize, alignment);
        Length = ShardLength * group.WorldSize;
    }

    /// <summary>The number of elements in the flat buffer, including padding.</summary>
    public long Length { get; }

    /// <summary>The number of elements in each rank's shard.</summary>
    public long ShardLength { get; }

    /// <summary>Returns the offset of a parameter, given by its index, in the flat buffer.</summary>
    public long OffsetOf(int parameter) => extents[parameter].Offset;

    /// <summary>Returns how many elements of a parameter, by its index, lie in a rank's shard.</summary>
    public long CountInShard(int parameter, int shard)
    {
        (long offset, long length) = extents[parameter];
        return Math.Max(0, Math.Min(offset + length, (shard + 1) * ShardLength) - Math.Max(offset, shard * ShardLength));
    }

    /// <summary>The parts of parameters that lie in this rank's shard.</summary>
    public IEnumerable<UnitPart> LocalParts => Parts(rank * ShardLength, ShardLength);

    /// <summary>Returns the parts of parameters that lie in a range of the flat buffer. The rest of the range is padding.</summary>
    public IEnumerable<UnitPart> Parts(long start, long count)
    {
        foreach ((int index, (long offset, long length)) in extents.Index())
        {
            long from = Math.Max(offset, start), to = Math.Min(offset + length, start + count);
            if (from < to) yield return new UnitPart(index, From: from - offset, Start: from - start, Count: to - from);
        }
    }

    private static long RoundUp(long value, long unit) => (value + unit - 1) / unit * unit;
}

/// <summary>The elements of one parameter that lie in a range of a unit's flat buffer.</summary>
/// <param name="Parameter">The parameter's index in the unit.</param>
/// <param name="From">The offset of the first element in the flattened parameter.</param>
/// <param name="Start">The offset of the first element in the range.</param>
/// <param name="Count">The number of elements.</param>
internal readonly record struct UnitPart(int Parameter, long From, long Start, long Count);
