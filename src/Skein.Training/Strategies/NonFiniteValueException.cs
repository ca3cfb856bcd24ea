using System.Globalization;

namespace Skein.Training.Strategies;

/// <summary>
/// Thrown by <see cref="Trainer{TBatch}.DetectAnomaly"/> when a loss or gradient is NaN or infinite. It identifies where the value first
/// appeared on this rank. The failed step has not changed the model.
/// </summary>
internal sealed class NonFiniteValueException : Exception
{
    private const int SamplesShown = 8;

    internal NonFiniteValueException(int rank, long step, string? layer, string place, IReadOnlyList<long> samples)
        : base(Describe(rank, step, place, samples)) => (Rank, Step, Layer, Samples) = (rank, step, layer, samples);

    /// <summary>The rank on which the value appeared.</summary>
    public int Rank { get; }

    /// <summary>The step, from 1, counted from the beginning of the training.</summary>
    public long Step { get; }

    /// <summary>The name of the module in which the value first appeared; null if it arose outside any module.</summary>
    public string? Layer { get; }

    /// <summary>The dataset indices of the affected samples; empty if unknown.</summary>
    public IReadOnlyList<long> Samples { get; }

    private static string Describe(int rank, long step, string place, IReadOnlyList<long> samples)
    {
        string shown = string.Join(", ", samples.Take(SamplesShown).Select(static index => index.ToString(CultureInfo.InvariantCulture)));
        string rest = samples.Count > SamplesShown ? $" and {samples.Count - SamplesShown} more" : "";
        string whose = samples.Count == 0 ? "" : $", for sample {shown}{rest} of the data";
        return $"the first NaN or infinite value appeared in step {step} on rank {rank} in {place}{whose}";
    }
}
