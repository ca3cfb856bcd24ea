using static TorchSharp.torch;

namespace Skein.Workloads.Language;

/// <summary>The rotary frequencies of a Hugging Face model, with optional scaling for a longer context.</summary>
/// <param name="Base">The θ of the frequencies θ^(-2i/d).</param>
/// <param name="Factor">The divisor of the frequencies (Chen et al. 2023, "Extending context window via positional interpolation").</param>
/// <param name="Ramp">
/// Llama 3's restriction of the scaling by the turns that a pair makes within the original context: fully scaled below <c>Low</c>, not at
/// all above <c>High</c>, and interpolated between. Null scales all pairs.
/// </param>
internal sealed record RotaryScheme(double Base, double Factor = 1, (double Low, double High, int Context)? Ramp = null)
{
    /// <summary>Returns the angle per position of each pair, [headWidth / 2], in float32 as the model was trained with.</summary>
    public Tensor Frequencies(int headWidth)
    {
        using var scope = NewDisposeScope();
        Tensor plain = tensor((float)Base).pow(arange(0, headWidth, 2, float32) / headWidth).reciprocal();
        if (Ramp is not var (low, high, context)) return (plain / Factor).MoveToOuterDisposeScope();

        Tensor kept = (((plain * (context / Math.Tau)) - low) / (high - low)).clamp(0, 1);
        return (((1 - kept) * plain / Factor) + (kept * plain)).MoveToOuterDisposeScope();
    }
}
