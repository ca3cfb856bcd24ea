namespace Skein.Training.Strategies.Gossip;

/// <summary>
/// Records the consensus distance of gossip training, and decides when to measure it. The interval grows, so that the number of entries
/// stays bounded. Not thread-safe.
/// </summary>
/// <remarks>
/// Each measurement costs one all-reduce of the model, which counts in <c>bytes_sent_per_worker</c> and <c>communication_seconds</c>.
/// At first there is an entry for every 10 steps. Beyond 200 entries, the interval doubles.
/// </remarks>
internal sealed class ConsensusHistory(int initialInterval)
{
    private readonly List<ConsensusDistance> values = [];
    private long interval = initialInterval;

    public IReadOnlyList<ConsensusDistance> Values => values;

    /// <summary>Returns whether to measure after <paramref name="step"/> steps. The answer is the same on every peer.</summary>
    public bool IsDue(long step) => interval > 0 && step % interval == 0;

    public void Add(long step, double distance)
    {
        values.Add(new ConsensusDistance(step, distance));
        if (values.Count < GossipOptions.HistoryLimit) return;
        interval *= 2;
        values.RemoveAll(value => value.Step % interval != 0);
    }
}

/// <summary>
/// The consensus distance at one step: the root-mean-square distance of the peers' parameters from their mean. For n peers with parameter
/// vectors x_i and mean x̄, it is √(1/n Σ_i ‖x_i - x̄‖²).
/// </summary>
/// <param name="Step">The number of completed steps.</param>
/// <param name="Distance">The consensus distance.</param>
internal readonly record struct ConsensusDistance(long Step, double Distance);
