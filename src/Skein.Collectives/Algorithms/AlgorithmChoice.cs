namespace Skein.Collectives.Algorithms;

/// <summary>Chooses the algorithms that decide how a group's sums are rounded, from nothing but what all its ranks know.</summary>
/// <remarks>
/// A run records its choice as the resolved value <c>ring-collectives=False</c>. A run of 0.3.0 or earlier resumes and replays with
/// <c>True</c>. It then never takes <c>bruck</c>, and applies the rules for up to four ranks to any number of ranks.
/// </remarks>
internal sealed class AlgorithmChoice
{
    private readonly AllReduceAlgorithm asked;
    private readonly AlgorithmTable table;
    private readonly AlgorithmTable rings;
    private readonly bool isFlat;
    private readonly int ranks;

    public AlgorithmChoice(ProcessGroupOptions options, HostLayout layout, bool sharesMemory, AlgorithmTable? calibrated)
    {
        asked = options.Algorithm;
        isFlat = layout.IsFlat;
        ranks = layout.Sizes.Sum();
        // Not from the transport in use: a rank that is alone on its host has another than the rest.
        bool isRouted = options.Transport == TransportKind.Auto && !isFlat;
        table = calibrated ?? AlgorithmTable.Default(sharesMemory, isRouted, layout);
        rings = calibrated ?? AlgorithmTable.OfRings(sharesMemory, isRouted);
    }

    public AllReduceAlgorithm ChooseAllReduce(long bytes, bool keepsRings)
    {
        if (asked != AllReduceAlgorithm.Auto) return asked;
        return keepsRings ? rings.Choose(bytes) : table.Choose(bytes);
    }

    /// <summary>Returns whether a reduce-scatter over streams is Bruck's, instead of a ring.</summary>
    public bool ScattersPairwise(CollectiveCall call, bool keepsRings)
    {
        bool isDefault = asked == AllReduceAlgorithm.Auto && !keepsRings && ranks > AlgorithmTable.LargestRing;
        if (!isDefault && asked != AllReduceAlgorithm.Bruck) return false;
        // Where ranks share hosts, the ring sends half as many bytes. But it rounds at every rank, which 16 bits cannot afford.
        bool isSmall = call.Count * call.ElementSize <= ranks * Bruck.LargestSmallPart;
        return isFlat || isSmall || call.Type is ElementType.Float16 or ElementType.BFloat16;
    }
}
