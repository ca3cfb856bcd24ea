namespace Skein.Collectives.Algorithms;

/// <summary>
/// Chooses the algorithm of each all-reduce and reduce-scatter in a process group. The algorithm fixes the order of additions, and so the
/// rounding. The choice uses only facts that all ranks know, so they choose alike without communicating.
/// </summary>
/// <remarks>
/// Runs of release 0.3.0 or earlier must resume and replay with their original rounding. They pass <c>keepsRings</c> (the resolved value
/// <c>ring-collectives=True</c>), under which <c>auto</c> never chooses <c>bruck</c>, and applies the rules for up to four ranks to any
/// number of ranks.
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
        // This follows from the options, not from the transport in use, which differs on a rank that is alone on its host.
        bool hasSharedHostsAndNetwork = options.Transport == TransportKind.Auto && !isFlat;
        table = calibrated ?? AlgorithmTable.Default(sharesMemory, hasSharedHostsAndNetwork, layout);
        ringTable = calibrated ?? AlgorithmTable.CreateRingTable(sharesMemory, hasSharedHostsAndNetwork);
    }

    /// <summary>Returns the algorithm that the user requested, or under <c>auto</c> the table's algorithm for this buffer size.</summary>
    public AllReduceAlgorithm ChooseAllReduce(long bytes, bool keepsRings)
    {
        if (requested != AllReduceAlgorithm.Auto) return requested;
        return keepsRings ? ringTable.Choose(bytes) : table.Choose(bytes);
    }

    /// <summary>Returns whether a reduce-scatter uses Bruck's algorithm instead of a ring.</summary>
    public bool UsesBruckReduceScatter(CollectiveCall call, bool keepsRings)
    {
        bool isDefault = requested == AllReduceAlgorithm.Auto && !keepsRings && ranks > AlgorithmTable.LargestRing;
        if (!isDefault && requested != AllReduceAlgorithm.Bruck) return false;
        // If ranks share hosts, the ring sends half as many bytes. But it rounds the sum at every rank, which is too lossy for 16-bit
        // types.
        bool isSmall = call.Count * call.ElementSize <= ranks * Bruck.MaxSmallPartBytes;
        return isFlat || isSmall || call.Type is ElementType.Float16 or ElementType.BFloat16;
    }
}
