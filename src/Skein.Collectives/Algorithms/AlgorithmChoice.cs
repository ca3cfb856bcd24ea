namespace Skein.Collectives.Algorithms;

/// <summary>Chooses the algorithms that decide how a group's sums are rounded, from nothing but what all its ranks know.</summary>
/// <remarks>
/// A run records its choice as the resolved value <c>ring-collectives=False</c>. A run of 0.3.0 or earlier resumes and replays with
/// <c>True</c>. It then never takes <c>bruck</c>, and applies the rules for up to four ranks to any number of ranks.
/// </remarks>
internal sealed class AlgorithmChoice
{
    private readonly AllReduceAlgorithm requested;
    private readonly AlgorithmTable table;
    private readonly AlgorithmTable ringTable;
    private readonly bool isFlat;
    private readonly int ranks;

    public AlgorithmChoice(ProcessGroupOptions options, HostLayout layout, bool sharesMemory, AlgorithmTable? calibrated)
    {
        requested = options.Algorithm;
        isFlat = layout.IsFlat;
        ranks = layout.Sizes.Sum();
        // Not from the transport in use: a rank that is alone on its host has another than the rest.
        bool hasSharedHostsAndNetwork = options.Transport == TransportKind.Auto && !isFlat;
        table = calibrated ?? AlgorithmTable.Default(sharesMemory, hasSharedHostsAndNetwork, layout);
        ringTable = calibrated ?? AlgorithmTable.CreateRingTable(sharesMemory, hasSharedHostsAndNetwork);
    }

    public AllReduceAlgorithm ChooseAllReduce(long bytes, bool keepsRings)
    {
        if (requested != AllReduceAlgorithm.Auto) return requested;
        return keepsRings ? ringTable.Choose(bytes) : table.Choose(bytes);
    }

    /// <summary>Returns whether a reduce-scatter over streams is Bruck's, instead of a ring.</summary>
    public bool UsesBruckReduceScatter(CollectiveCall call, bool keepsRings)
    {
        bool isDefault = requested == AllReduceAlgorithm.Auto && !keepsRings && ranks > AlgorithmTable.LargestRing;
        if (!isDefault && requested != AllReduceAlgorithm.Bruck) return false;
        // Where ranks share hosts, the ring sends half as many bytes. But it rounds at every rank, which 16 bits cannot afford.
        bool isSmall = call.Count * call.ElementSize <= ranks * Bruck.MaxSmallPartBytes;
        return isFlat || isSmall || call.Type is ElementType.Float16 or ElementType.BFloat16;
    }
}
