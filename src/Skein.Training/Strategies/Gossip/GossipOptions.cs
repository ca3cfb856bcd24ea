using Skein.Core.Compression;
using Skein.Training.Compression;

namespace Skein.Training;

/// <summary>
/// Settings for gossip training: topology, compression and consensus measurement. Immutable; must be the same on every peer.
/// </summary>
/// <remarks>
/// <para>
/// <c>GossipPush</c> runs only over TCP, without compression. A rank keeps a buffer of one model for every neighbour that pushes to it.
/// <c>EqualShares</c>, <c>--balance false</c> or a partition keeps the ranks' shares equal. If the ranks differ in their data, steps or
/// checkpoint schedule, each trains its own steps, with a warning. They then cannot validate, and checkpoints and batch norm statistics are
/// rank 0's.
/// </para>
/// <para>
/// A dead rank's unsent updates and the parts of batches that it had taken are lost. Until a frozen rank is dropped, the others may stop
/// mixing their models. A launcher kills a frozen rank only if its node has another one; otherwise, end that process yourself. A restarted
/// rank cannot rejoin after rank 0's last step, or during a second fit.
/// </para>
/// </remarks>
public sealed record GossipOptions
{
    /// <summary>The communication graph. Default: a ring.</summary>
    public GossipTopology Topology { get; init; } = GossipTopology.Ring;

    /// <summary>The seed for the random topology and for randomized compression. Must be the same on every rank.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// The initial interval, in steps, between measurements of the consensus distance (how far the ranks' parameters are from their mean);
    /// 0 (the default) measures only at the end. Each measurement costs one all-reduce of the model. When the history reaches
    /// <see cref="HistoryLimit"/> values, every second value is dropped and the interval doubles.
    /// </summary>
    public int MeasureEvery { get; init; }

    /// <summary>
    /// The compression of messages between peers (CHOCO-SGD). The method must support <c>CompressionSpec.CreateCodec</c>. Default: no
    /// compression (D-PSGD).
    /// </summary>
    public CompressionSpec Compression { get; init; } = CompressionSpec.None;

    /// <summary>
    /// With compression, the step size towards the neighbours' parameters, in (0, 1]. Stronger compression needs a smaller value, or the
    /// peers do not converge. The default, 0.1, works for top-k ratios of 0.1 and above.
    /// </summary>
    public double ConsensusStep { get; init; } = 0.1;

    /// <summary>
    /// Whether every rank of a <see cref="GossipPush"/> trains an equal part of each batch, as those of <see cref="Gossip"/> always do. By
    /// default, faster ranks take over the work of slower ones.
    /// </summary>
    public bool EqualShares { get; init; }

    /// <summary>The maximum number of entries in the history of consensus distances.</summary>
    public const int HistoryLimit = 200;

    /// <summary>Checks that the options are in range and that the topology is possible for <paramref name="peers"/> peers.</summary>
    /// <exception cref="ArgumentException">The topology is impossible for this number of ranks, or an option is out of range.</exception>
    public void Validate(int peers)
    {
        Topology.Validate(peers);
        if (MeasureEvery < 0)
        {
            throw new ArgumentException($"the gossip measurement interval is {MeasureEvery} steps: it must be at least 0");
        }

        if (ConsensusStep is not (> 0 and <= 1))
        {
            throw new ArgumentException($"the consensus step is {ConsensusStep}: it must be greater than 0 and at most 1");
        }

        if (Compression.NeedsAllReduce)
        {
            throw new ArgumentException(
                $"gossip does not support the compression {Compression}: use none, {CompressionMethod.PointToPointChoices}");
        }
    }
}
