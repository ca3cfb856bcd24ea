namespace Skein.Federated.Strategies;

/// <summary>
/// Robust aggregation by the coordinate-wise mean after dropping the largest and smallest values (Yin et al. 2018, "Byzantine-robust
/// distributed learning: towards optimal statistical rates").
/// </summary>
/// <param name="share">The fraction of values to trim at each end, in [0, 0.5), rounded down to whole clients.</param>
internal sealed class TrimmedMean(double share) : RobustStrategy
{
    private readonly double share = share is >= 0 and < 0.5
        ? share
        : throw new ArgumentOutOfRangeException(
            nameof(share), $"the fraction to trim at each end is {share}: it must be at least 0 and less than 0.5");

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [(float)share];

    /// <inheritdoc/>
    protected override void Combine(IReadOnlyList<float[]> changes, Span<float> combined)
    {
        // A tenth of ten is one, though 0.1 is a little more than a tenth.
        MeanOfMiddle(changes, (int)((share * changes.Count) + 1e-9), combined);
    }

    /// <summary>Writes for each place the mean of what is left of its values without that many at either end.</summary>
    internal static void MeanOfMiddle(IReadOnlyList<float[]> changes, int leftOut, Span<float> combined)
    {
        float[] values = new float[changes.Count];
        for (int place = 0; place < combined.Length; place++)
        {
            for (int i = 0; i < values.Length; i++) values[i] = changes[i][place];
            Array.Sort(values);
            double sum = 0;
            foreach (float value in values.AsSpan(leftOut..^leftOut)) sum += value;
            combined[place] = (float)(sum / (values.Length - (2 * leftOut)));
        }
    }
}
