namespace Skein.Federated.Strategies;

/// <summary>
/// Robust aggregation that averages the updates closest to the others (Blanchard et al. 2017, "Machine learning with adversaries:
/// Byzantine tolerant gradient descent"). With n updates and up to f Byzantine clients, each update is scored by the sum of its squared
/// distances to its n - f - 2 nearest neighbours.
/// </summary>
internal class MultiKrum : RobustStrategy
{
    private readonly int hostile;
    private readonly int? selected;

    /// <summary>
    /// Creates the strategy to tolerate up to f Byzantine clients per round, 0 or more. It averages the best n - f - 2 of n updates, and at
    /// least one.
    /// </summary>
    public MultiKrum(int hostile)
        : this(hostile, null) { }

    private protected MultiKrum(int hostile, int? selected)
    {
        if (hostile is < 0 or > 1_000_000)
        {
            throw new ArgumentOutOfRangeException(nameof(hostile), $"the number of hostile clients is {hostile}: give a number from 0");
        }

        (this.hostile, this.selected) = (hostile, selected);
    }

    /// <summary>The minimum number of updates per round: 2f + 3, for f Byzantine clients.</summary>
    public override int MinimumUpdates => (2 * hostile) + 3;

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [hostile];

    /// <inheritdoc/>
    protected override void Combine(IReadOnlyList<float[]> changes, Span<float> combined)
    {
        int near = changes.Count - hostile - 2;
        double[,] distances = new double[changes.Count, changes.Count];
        for (int i = 0; i < changes.Count; i++)
        {
            for (int j = 0; j < i; j++) distances[i, j] = distances[j, i] = SquaredDistance(changes[i], changes[j]);
        }

        IEnumerable<int> best = Enumerable.Range(0, changes.Count)
            .OrderBy(i => Enumerable.Range(0, changes.Count).Where(j => j != i).Select(j => distances[i, j]).Order().Take(near).Sum())
            .Take(selected ?? near).Order();
        float[][] chosen = [.. best.Select(i => changes[i])];
        for (int place = 0; place < combined.Length; place++)
        {
            double sum = 0;
            foreach (float[] change in chosen) sum += change[place];
            combined[place] = (float)(sum / chosen.Length);
        }
    }

    // In a fixed order, where vectorized sums may depend on where the values lie.
    private static double SquaredDistance(float[] left, float[] right)
    {
        double sum = 0;
        for (int i = 0; i < left.Length; i++)
        {
            double difference = (double)left[i] - right[i];
            sum += difference * difference;
        }

        return sum;
    }
}
