using Skein.ParameterServer.Client;

namespace Skein.ParameterServer.Optimizers;

/// <summary>
/// An optimizer with its state for one slice of a dense parameter. It counts its own updates, so that Adam's bias is
/// corrected by what this slice has seen, whatever the order in which workers push. Not thread-safe.
/// </summary>
internal sealed class DenseOptimizer(UpdateRule rule, int length)
{
    private const int PreviewPiece = 2048;

    private readonly float[] state = new float[checked(rule.StateVectors * length)];
    private UpdateRule rule = rule;
    private double rateFactor = 1;

    /// <summary>The number of parameters.</summary>
    public int Length { get; } = length;

    /// <summary>The number of updates applied so far.</summary>
    public long Updates { get; set; }

    /// <summary>The difference of its updates from those of other slices; at first none.</summary>
    public ParameterRule Rule
    {
        set
        {
            rateFactor = value.RateFactor;
            if (rule.Options.WeightDecay != value.WeightDecay)
            {
                rule = new UpdateRule(rule.Options with { WeightDecay = value.WeightDecay });
            }
        }
    }

    /// <summary>An optimizer, its state zero, of a slice of <paramref name="length"/> parameters.</summary>
    public static DenseOptimizer Create(ServerOptimizerOptions options, int length) => new(new UpdateRule(options), length);

    /// <summary>Applies one update, which is counted.</summary>
    public void Apply(Span<float> parameters, ReadOnlySpan<float> gradient, double learningRate) =>
        rule.Apply(parameters, gradient, state, (float)(learningRate * rateFactor), ++Updates);

    /// <summary>Writes the result of <see cref="Apply"/> to <paramref name="result"/>; parameters and state do not change.</summary>
    public void Preview(ReadOnlySpan<float> parameters, ReadOnlySpan<float> gradient, double learningRate, Span<float> result)
    {
        Span<float> scratch = stackalloc float[(1 + rule.StateVectors) * PreviewPiece];
        for (int start = 0; start < Length; start += PreviewPiece)
        {
            int count = Math.Min(PreviewPiece, Length - start);
            Span<float> values = scratch[..count];
            Span<float> vectors = scratch.Slice(count, rule.StateVectors * count);
            parameters.Slice(start, count).CopyTo(values);
            for (int i = 0; i < rule.StateVectors; i++) Vector(i).Slice(start, count).CopyTo(vectors[(i * count)..]);
            rule.Apply(values, gradient.Slice(start, count), vectors, (float)(learningRate * rateFactor), Updates + 1);
            values.CopyTo(result[start..]);
        }
    }

    /// <summary>One of the vectors of state.</summary>
    /// <exception cref="ArgumentOutOfRangeException">There are not as many.</exception>
    public Span<float> Vector(int index)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(index);
        ArgumentOutOfRangeException.ThrowIfGreaterThanOrEqual(index, rule.StateVectors);
        return state.AsSpan(index * Length, Length);
    }
}
