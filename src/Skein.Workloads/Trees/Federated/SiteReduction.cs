using System.Runtime.InteropServices;

namespace Skein.Workloads.Trees.Federated;

/// <summary>
/// Extends the sums of one site's ranks to a whole federation. LightGBM knows only these ranks, and takes the pooled histograms for
/// theirs. So each site finds every split by itself, a split costs one round trip, and nothing but sums leaves a site.
/// </summary>
/// <param name="ranks">One of the site's ranks. The first talks to the other sites.</param>
/// <param name="sites">The sites.</param>
internal sealed class SiteReduction(BoosterPair.Side ranks, SiteSums sites)
{
    // How much larger than their hessians the gradients of LightGBM's own objectives may be.
    private const double GradientRoom = 1 << 14;

    private readonly RootMessage root = RootMessage.Probe();
    private double hessianUnit;
    private List<double[]>? known;
    private int recalled;
    private EmptyLeafDetector? detector;

    /// <summary>The grid on which all gradients lie; null if they lie on none.</summary>
    public double? GradientUnit { get; set; }

    /// <summary>The number of this rank's <see cref="PlaceholderRows"/>, which are not counted.</summary>
    public int Placeholders { get; set; }

    /// <summary>
    /// Whether a leaf may be empty on one of the site's ranks. Until the next <see cref="Repeat"/>, no histogram is sent, and LightGBM
    /// only makes the splits that it had found for the older leaves.
    /// </summary>
    public bool IsCutShort { get; private set; }

    /// <summary>Answers the next sums from a list, and adds any further ones to it. All ranks call it.</summary>
    /// <param name="sums">The list; null ends the repetition.</param>
    /// <param name="emptyLeaves">Checks the further histograms; null for no check.</param>
    public void Repeat(List<double[]>? sums, EmptyLeafDetector? emptyLeaves = null)
    {
        known = sums;
        detector = emptyLeaves;
        IsCutShort = false;
        recalled = 0;
    }

    public void Sum(Span<double> values)
    {
        if (TryRecall(values)) return;
        ranks.Sum(values);
        if (ranks.Rank == 0) sites.Sum(values);
        ranks.Broadcast(values);
        known?.Add(values.ToArray());
    }

    public void SumHistograms(Span<double> pairs)
    {
        if (IsCutShort || TryRecall(pairs)) return;
        CheckNewLeaves(pairs);
        ranks.Sum(pairs);
        if (ranks.Rank == 0) sites.SumHistograms(pairs, GradientUnit ?? GradientRoom * hessianUnit, hessianUnit);
        ranks.Broadcast(pairs);
        known?.Add(pairs.ToArray());
    }

    /// <summary>
    /// LightGBM adds up a root's totals and the counts of two classes by gathering them. This replaces such a message by the pooled sum
    /// on the first rank, and by zeros on the others. Its other messages, the best splits, are longer and are not summed.
    /// </summary>
    public void Pool(Span<byte> message)
    {
        if (message.Length == RootMessage.Bytes) PoolRoot(message);
        else if (message.Length == sizeof(int)) PoolCount(ref MemoryMarshal.AsRef<int>(message));
        else if (IsCutShort) DiscardSplits(message);
    }

    /// <summary>Sets the gains in a message of best splits to zero, so that their leaves are not split. Other messages stay.</summary>
    public static void DiscardSplits(Span<byte> message)
    {
        if (message.Length > RootMessage.Bytes) message.Clear();
    }

    private void CheckNewLeaves(ReadOnlySpan<double> localPairs)
    {
        if (detector is null) return;
        detector.Add(localPairs);
        Span<double> suspicions = [detector.SuspectsEmptyLeaf ? 1 : 0];
        ranks.Sum(suspicions);
        IsCutShort = suspicions[0] > 0;
    }

    private bool TryRecall(Span<double> values)
    {
        double[]? earlier = known?.ElementAtOrDefault(recalled++);
        earlier?.CopyTo(values);
        return earlier is not null;
    }

    private void PoolRoot(Span<byte> message)
    {
        ref double hessian = ref MemoryMarshal.AsRef<double>(message[root.Hessian..]);
        ref double gradient = ref MemoryMarshal.AsRef<double>(message[root.Gradient..]);
        ref int rows = ref MemoryMarshal.AsRef<int>(message[root.Rows..]);
        // All sites send this order, whatever their library's.
        Span<double> sums = [hessian, gradient, rows - Placeholders];
        Sum(sums);
        hessianUnit = TreeLoss.GridFor(sums[0] / 8);
        if (ranks.Rank > 0) sums.Clear();
        hessian = sums[0];
        gradient = sums[1];
        rows = checked((int)sums[2]);
    }

    private void PoolCount(ref int rows)
    {
        Span<double> sum = [rows];
        Sum(sum);
        rows = ranks.Rank == 0 ? checked((int)sum[0]) : 0;
    }
}
