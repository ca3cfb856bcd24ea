using System.Numerics.Tensors;
using Skein.Training.Checkpointing;
using TorchSharp.Modules;

namespace Skein.Training;

/// <summary>Lets a rank that steps independently normalize and clip like one process, without communicating. Not thread-safe.</summary>
/// <remarks>
/// One process divides by the weight of the global batch, and clips by the norm of its gradient. A rank that used those of its share would
/// damp exactly the steps that have a heavy or rare sample, and so minimize another objective. Its preceding shares are drawn like the
/// other ranks' current ones, so they stand in for these, and a sample gets the same factor on average as in one process.
/// <para>
/// On N ranks, the estimate uses the rank's latest N shares, and at most 65. It assumes that the ranks' data is alike.
/// <c>MaxGradientValue</c> clips each rank's own gradient.
/// </para>
/// </remarks>
internal sealed class GlobalBatchEstimate
{
    private const string LossName = "weight", GradientName = "gradient", TermPrefix = "term.";

    // Successive gradients also cancel when training oscillates, which must not turn the clipping off.
    private const double MinUncancelledPart = 0.5;

    private readonly SortedDictionary<string, LocalBatchHistory> histories = new(StringComparer.Ordinal);
    private readonly GradientSketch sketch = new();

    /// <summary>Returns the global batch's weight per sample, given that of this step's share. Call it once per step.</summary>
    public double EstimateWeight(double weight, BatchShare sizes) => weight * AddWeight(LossName, weight, sizes);

    /// <summary>Replaces each term's total weight in this step's share by that share's part of the global batch's weight.</summary>
    public void EstimateTermWeights(Dictionary<string, double> weights, BatchShare sizes)
    {
        foreach (string name in FindNames(histories.Keys, TermPrefix)) weights.TryAdd(name, 0);
        foreach (string name in weights.Keys) weights[name] *= AddWeight(TermPrefix + name, weights[name] / sizes.Local, sizes);
    }

    /// <summary>Returns the norm of the global batch's mean gradient. Call it once per step.</summary>
    /// <param name="parameters">The parameters, whose gradients give the direction.</param>
    /// <param name="norm">The norm of the mean gradient over this step's share, before any division by a weight.</param>
    /// <param name="sizes">The share's size.</param>
    public double EstimateNorm(IReadOnlyList<Parameter> parameters, double norm, BatchShare sizes)
    {
        if (sizes.Local == 0 || !float.IsFinite((float)(norm * norm))) return norm;
        Span<float> local = stackalloc float[GradientSketch.Width];
        Span<float> pooled = stackalloc float[GradientSketch.Width];
        if (norm > 0) sketch.Compute(parameters, local);
        else local.Clear();
        double length = ComputeNorm(local);
        if (length > 0) TensorPrimitives.Multiply(local, (float)(norm / length), local);
        OpenHistory(GradientName).Add(local, sizes, pooled);
        TensorPrimitives.Add(pooled, local, pooled);
        return Math.Max(ComputeNorm(pooled), MinUncancelledPart * norm * sizes.Local / sizes.Global);
    }

    /// <summary>Forgets all shares.</summary>
    public void Clear() => histories.Clear();

    /// <summary>Makes <see cref="State"/> list the tensors that were saved.</summary>
    public void PrepareToRestore(TrainingState saved)
    {
        Clear();
        foreach (string name in FindNames(saved.Names, $"{StateTensor.NameOf(StateKinds.RecentShares)}.")) OpenHistory(name);
    }

    public IEnumerable<StateTensor> State(Strategy strategy) =>
        histories.Select(entry => entry.Value.State(StateKinds.RecentShares, entry.Key, strategy));

    /// <summary>Records a share's weight per sample, and returns the global batch's divided by it.</summary>
    private double AddWeight(string name, double weight, BatchShare sizes)
    {
        if (sizes.Local == 0) return 1;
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
