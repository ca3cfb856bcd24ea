namespace Skein.Workloads.Transformers;

/// <summary>Phi-3's scaling with one divisor for each frequency (Ding et al. 2024, "LongRoPE").</summary>
/// <param name="Context">The original context length.</param>
/// <param name="Within">The divisors for sequences of at most that length.</param>
/// <param name="Beyond">The divisors for all positions of a longer sequence.</param>
/// <param name="Magnitude">The factor of the rotated queries and keys.</param>
internal sealed record LongRope(int Context, float[] Within, float[] Beyond, double Magnitude);

/// <summary>The rotary frequencies of a Hugging Face model, with optional scaling for a longer context.</summary>
/// <param name="Base">The θ of the frequencies θ^(-2i/d).</param>
/// <param name="Factor">The divisor of the frequencies (Chen et al. 2023, "Extending context window via positional interpolation").</param>
/// <param name="Ramp">
/// Llama 3's restriction of the scaling by the turns that a pair makes within the original context: fully scaled below <c>Low</c>, not at
/// all above <c>High</c>, and interpolated between. Null scales all pairs.
/// </param>
internal sealed record RotaryScheme(double Base, double Factor = 1, (double Low, double High, int Context)? Ramp = null)
{
    /// <summary>The number of a head's first elements that are rotated; even. Null rotates all.</summary>
    public int? Width { get; init; }

    /// <summary>Replaces the other scaling, unless it is null.</summary>
    public LongRope? LongRope { get; init; }

    /// <summary>Returns the angle per position of each pair, [width / 2], in float32 as the model was trained with.</summary>
    public Tensor Frequencies(int width, bool isLong)
    {
        using var scope = NewDisposeScope();
        Tensor periods = tensor((float)Base).pow(arange(0, width, 2, float32) / width), plain = periods.reciprocal();
        float[]? divisors = isLong ? LongRope?.Beyond : LongRope?.Within;
        if (divisors is not null) return (tensor(divisors) * periods).reciprocal().MoveToOuterDisposeScope();
        if (Ramp is not var (low, high, context)) return (plain / Factor).MoveToOuterDisposeScope();

        Tensor kept = (((plain * (context / Math.Tau)) - low) / (high - low)).clamp(0, 1);
        return (((1 - kept) * plain / Factor) + (kept * plain)).MoveToOuterDisposeScope();
    }
}
