namespace Skein.Collectives.Algorithms;

/// <summary>
/// Chooses the algorithm of each all-reduce and reduce-scatter in a process group. The algorithm fixes the order of additions, and so the
/// rounding. The choice uses only facts that all ranks know, so they choose alike without communicating.
/// </summary>
internal sealed class AlgorithmChoice
{
    private readonly AllReduceAlgorithm requested;
    private readonly AlgorithmTable table;
    private readonly HostLayout layout;
    private readonly bool isCalibrated;
    private readonly int ranks;

    public AlgorithmChoice(ProcessGroupOptions options, HostLayout layout, bool sharesMemory, AlgorithmTable? calibrated)
    {
        requested = options.Algorithm;
        this.layout = layout;
        isCalibrated = calibrated is not null;
        ranks = layout.Sizes.Sum();
        // This follows from the options, not from the transport in use, which differs on a rank that is alone on its host.
        bool hasSharedHostsAndNetwork = options.Transport == TransportKind.Auto && !layout.IsFlat;
        table = calibrated ?? AlgorithmTable.Default(sharesMemory, hasSharedHostsAndNetwork, layout);
    }

    /// <summary>Sets the algorithm that the user requested, or under <c>auto</c> the algorithm for the buffer's size.</summary>
    public void ChooseAllReduce(CollectiveCall call)
    {
        call.Algorithm = requested;
        if (requested != AllReduceAlgorithm.Auto) return;
        call.Algorithm = table.Choose(call.Count * call.ElementSize);
        if (call.Algorithm == AllReduceAlgorithm.Bruck && !isCalibrated) PreferHostRing(call);
    }

    /// <summary>Sets the algorithm of a reduce-scatter over a network. It stays <c>auto</c> for a plain ring of all ranks.</summary>
    public void ChooseReduceScatter(CollectiveCall call)
    {
        bool isDefault = requested == AllReduceAlgorithm.Auto && ranks > AlgorithmTable.LargestRing;
        if (!isDefault && requested != AllReduceAlgorithm.Bruck) return;
        // If ranks share hosts, the ring sends half as many bytes. But it rounds the sum at every rank, which is too lossy for 16-bit
        // types.
        bool isSmall = call.Count * call.ElementSize <= ranks * Bruck.MaxSmallPartBytes;
        bool usesBruck = layout.IsFlat || isSmall || call.Type is ElementType.Float16 or ElementType.BFloat16;
        if (usesBruck) call.Algorithm = AllReduceAlgorithm.Bruck;
        if (isDefault && layout.IsFlat) PreferHostRing(call);
    }

    private void PreferHostRing(CollectiveCall call)
    {
        call.UsesHostRing = layout.Ring.Reduces(call);
        if (call.UsesHostRing) call.Algorithm = layout.IsFlat ? AllReduceAlgorithm.Ring : AllReduceAlgorithm.Hierarchical;
    }
}
