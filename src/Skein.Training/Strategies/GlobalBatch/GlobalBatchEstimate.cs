using System.Numerics.Tensors;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;

namespace Skein.Training.Strategies.GlobalBatch;

/// <summary>
/// Estimates the loss weight and gradient norm of the global batch from one rank's recent local batches. Under local SGD, a rank can then
/// normalize and clip its gradient like one process, without communicating. Not thread-safe.
/// </summary>
/// <remarks>
/// One process divides the loss by the weight of the global batch, such as its number of tokens, and clips by the norm of that batch's
/// gradient. A rank that used the weight and norm of its local batch would damp exactly the steps that have a heavy or rare sample, and so
/// minimize another objective. But its previous local batches are drawn like the other ranks' current ones, so they can stand in for those.
/// A sample then gets the same factor on average as in one process.
/// <para>
/// On N ranks, the estimate uses the rank's latest N local batches, and at most 65. It assumes that the ranks' data is alike.
/// <c>MaxGradientValue</c> clips each rank's own gradient.
/// </para>
/// </remarks>
internal sealed class GlobalBatchEstimate
{
    // The names of the histories: the loss weight, the gradient's sketch, and the weight of each named loss term.
    private const string LossName = "weight", GradientName = "gradient", TermPrefix = "term.";

    // The estimate is at least this fraction of the local batch's contribution to the norm. Successive gradients also cancel when training
    // oscillates, which must not turn the clipping off.
    private const double MinUncancelledPart = 0.5;

    private readonly SortedDictionary<string, LocalBatchHistory> histories = new(StringComparer.Ordinal);
    private readonly GradientSketch sketch = new();

    /// <summary>Returns the global batch's weight per sample, given that of the local batch. Call it once per step.</summary>
    public double EstimateWeight(double weight, SampleCounts sizes) => weight * AddWeight(LossName, weight, sizes);

    /// <summary>
    /// Replaces each loss term's total weight in the local batch by the local batch's part of the estimated global weight.
    /// </summary>
    public void EstimateTermWeights(Dictionary<string, double> weights, SampleCounts sizes)
    {
        foreach (string name in FindNames(histories.Keys, TermPrefix)) weights.TryAdd(name, 0);
        foreach (string name in weights.Keys) weights[name] *= AddWeight(TermPrefix + name, weights[name] / sizes.Local, sizes);
    }

    /// <summary>Returns the norm of the global batch's mean gradient. Call it once per step.</summary>
    /// <param name="parameters">The parameters, whose gradients give the direction.</param>
    /// <param name="norm">The norm of the mean gradient over the local batch, before any division by a weight.</param>
    /// <param name="sizes">The sizes of the local and the global batch.</param>
    public double EstimateNorm(IReadOnlyList<Parameter> parameters, double norm, SampleCounts sizes)
    {
        if (sizes.Local == 0 || !float.IsFinite((float)(norm * norm))) return norm;
        // Full gradients are too large to keep, so the history holds sketches: random projections to a few numbers, which nearly keep the
        // angles between gradients. Each is rescaled to its gradient's norm.
        Span<float> local = stackalloc float[GradientSketch.Width];
        Span<float> pooled = stackalloc float[GradientSketch.Width];
        if (norm > 0) sketch.Compute(parameters, local);
        else local.Clear();
        double length = ComputeNorm(local);
        if (length > 0) TensorPrimitives.Multiply(local, (float)(norm / length), local);

        // The history returns the global batch's mean minus the local one.
        OpenHistory(GradientName).Add(local, sizes, shift: pooled);
        TensorPrimitives.Add(pooled, local, pooled);
        return Math.Max(ComputeNorm(pooled), MinUncancelledPart * norm * sizes.Local / sizes.Global);
    }

    /// <summary>Clears the histories.</summary>
    public void Clear() => histories.Clear();

    /// <summary>Makes <see cref="State"/> list the tensors that were saved.</summary>
    public void PrepareToRestore(TrainingState saved)
    {
        Clear();
        foreach (string name in FindNames(saved.Names, $"{StateTensor.NameOf(StateKinds.RecentShares)}.")) OpenHistory(name);
    }

    public IEnumerable<StateTensor> State(Strategy strategy) =>
        histories.Select(entry => entry.Value.State(StateKinds.RecentShares, entry.Key, strategy));

    /// <summary>Records the local batch's weight per sample, and returns the ratio of the global batch's weight per sample to it.</summary>
    private double AddWeight(string name, double weight, SampleCounts sizes)
    {
        if (sizes.Local == 0) return 1;
        // Receives the global batch's estimated weight per sample minus the local one.
        Span<float> shift = stackalloc float[1];
        OpenHistory(name).Add([(float)weight], sizes, shift);
        return weight > 0 ? 1 + (shift[0] / weight) : 1;
    }

    private LocalBatchHistory OpenHistory(string name)
    {
        if (histories.TryGetValue(name, out LocalBatchHistory? history)) return history;
        return histories[name] = new LocalBatchHistory(name == GradientName ? GradientSketch.Width : 1);
    }

    // A vectorized sum would round differently from one CPU to the next.
    private static double ComputeNorm(ReadOnlySpan<float> values)
    {
        double squares = 0;
        foreach (double value in values) squares += value * value;
        return Math.Sqrt(squares);
    }

    private static IEnumerable<string> FindNames(IEnumerable<string> names, string prefix) =>
        names.Where(name => name.StartsWith(prefix, StringComparison.Ordinal)).Select(name => name[prefix.Length..]);
}
