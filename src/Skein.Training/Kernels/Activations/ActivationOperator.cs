using Skein.Training.Kernels.Products;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Activations;

/// <summary>The activation functions of the feed-forward layers.</summary>
internal enum Activation
{
    /// <summary>The exact GELU.</summary>
    Gelu,

    /// <summary>GELU approximated with tanh, as in OpenAI's GPT-2.</summary>
    GeluTanh,

    /// <summary>x · sigmoid(x).</summary>
    Silu,

    /// <summary>max(x, 0).</summary>
    Relu,
}

/// <summary>Applies an <see cref="Activation"/>, alone or as a gate (Shazeer 2020, "GLU variants improve transformer").</summary>
internal static class ActivationOperator
{
    /// <summary>Computes activation(gate) · up with the fastest version that suits the tensors.</summary>
    public static Tensor ApplyGated(Activation activation, Tensor gate, Tensor up)
    {
        if (CudaGatedActivation.Suits(activation, gate, up)) return CudaGatedActivation.Apply(activation, gate, up);
        if (activation == Activation.Silu && FusedSwiGlu.Suits(gate)) return FusedSwiGlu.Apply(gate, up);
        return ApplyGatedReference(activation, gate, up);
    }

    public static Tensor ApplyGatedReference(Activation activation, Tensor gate, Tensor up)
    {
        using Tensor activated = Apply(activation, gate);
        return activated * up;
    }

    public static Tensor Apply(Activation activation, Tensor input)
    {
        // LibTorch rounds the last elements of a tensor differently, which would make a generated text depend on its place in the batch.
        bool isByRow = RowProducts.IsPreferred && input.device_type == DeviceType.CPU && input.shape[0] > 1;
        if (!isByRow) return Activate(activation, input);
        using DisposeScope scope = NewDisposeScope();
        return cat(Array.ConvertAll(input.split(1), row => Activate(activation, row)), 0).MoveToOuterDisposeScope();
    }

    private static Tensor Activate(Activation activation, Tensor input) => activation switch
    {
        Activation.GeluTanh => nn.functional.gelu(input, GELU.Approximate.tanh),
        Activation.Silu => nn.functional.silu(input),
        Activation.Relu => nn.functional.relu(input),
        _ => nn.functional.gelu(input),
    };
}
