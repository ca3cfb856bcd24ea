using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>One of Skein's stand-ins for a linear layer, which rounds its own weight.</summary>
internal interface IQuantizableLinear
{
    /// <summary>Whether the forward pass uses <see cref="FakeQuantization.Weight"/>.</summary>
    bool QuantizesWeight { get; set; }
}

/// <summary>Rounds tensors to the levels of an int8 export. Gradients pass through the rounding unchanged (straight-through).</summary>
internal static class FakeQuantization
{
    /// <summary>
    /// The level of a channel's largest weight. Without VNNI, x64 kernels add two products of a weight and a byte in 16 bits. That sum
    /// would saturate with weights of 8 bits.
    /// </summary>
    public const int LargestWeight = 63;

    /// <summary>Rounds to the levels within ±<see cref="LargestWeight"/>, with one scale for each output channel.</summary>
    /// <param name="weight">[outputs, …]</param>
    /// <param name="combine">Replaces each channel's largest magnitude in place, where other ranks hold parts of the channel.</param>
    public static Tensor Weight(Tensor weight, Action<Tensor>? combine = null)
    {
        using var scope = NewDisposeScope();
        Tensor largest = weight.detach().abs().flatten(1).amax([1]).to(float32);
        combine?.Invoke(largest);
        Tensor scale = (largest / LargestWeight).clamp_min(1e-30).view([-1, .. Enumerable.Repeat(1L, (int)weight.dim() - 1)]);
        return StraightThrough(weight, scale).MoveToOuterDisposeScope();
    }

    /// <summary>Rounds to 256 levels, one of which is 0. Values outside the range are clipped, and get no gradient.</summary>
    public static Tensor Activation(Tensor input, ActivationRange range)
    {
        using var scope = NewDisposeScope();
        float scale = (range.Maximum - range.Minimum) / 255, zero = MathF.Round(-range.Minimum / scale);
        Tensor clipped = input.clamp(-zero * scale, (255 - zero) * scale);
        return StraightThrough(clipped, tensor(scale, device: input.device)).MoveToOuterDisposeScope();
    }

    private static Tensor StraightThrough(Tensor values, Tensor scale)
    {
        Tensor plain = values.detach();
        return values + plain.to(float32).div(scale).round_().mul_(scale).to(values.dtype).sub_(plain);
    }
}
