namespace Skein.Federated;

/// <summary>
/// For each parameter the mean of the clients' values without the largest and the smallest (Yin et al. 2018, "Byzantine-robust distributed
/// learning: towards optimal statistical rates").
/// </summary>
public sealed class TrimmedMean : RobustStrategy
{
    private readonly double share;

    /// <summary>
    /// Makes the strategy that leaves out this share of the values, from 0 to below 0.5, at either end; rounded down to whole clients.
    /// </summary>
    public TrimmedMean(double share)
    {
        if (!(share is >= 0 and < 0.5))
        {
            throw new ArgumentOutOfRangeException(
                nameof(share), $"the share to leave out at either end is {share}: give a number from 0 to below 0.5");
        }

        this.share = share;
    }

    /// <inheritdoc/>
    public override IReadOnlyList<float> Settings => [(float)share];

    /// <inheritdoc/>
    protected override void Combine(IReadOnlyList<float[]> changes, Span<float> combined)
    {
        ArgumentNullException.ThrowIfNull(changes);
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
