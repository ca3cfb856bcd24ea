using Skein.Core.Numerics;

namespace Skein.Training.Data;

/// <summary>Partitions data IID: partitions have equal sizes (within one sample) and the same label distribution.</summary>
internal sealed class EvenPartition : DataPartition
{
    /// <inheritdoc/>
    public override bool NeedsClasses => false;

    /// <inheritdoc/>
    public override string ToString() => "iid";

    private protected override void Deal(IReadOnlyList<long> labels, IReadOnlyList<List<int>> shares, long seed)
    {
        var random = new SplitMix64(seed, 0);
        int[] samples = [.. Enumerable.Range(0, labels.Count)];
        random.Shuffle<int>(samples);
        for (int i = 0; i < samples.Length; i++) shares[i % shares.Count].Add(samples[i]);
    }
}
