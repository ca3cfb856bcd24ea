using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Turns a custom function's undefined gradient, as in a second derivative, into zeros. TorchSharp's own way needs a tensor that the
/// forward pass's dispose scope has freed, and would end the process.
/// </summary>
internal static class UndefinedGradient
{
    /// <summary>
    /// Applies a function that calls <see cref="Prepare"/>, and frees TorchSharp's tensor at once: it is as large as the output.
    /// </summary>
    public static Tensor Apply<TFunction>(params object[] arguments) where TFunction : autograd.SingleTensorFunction<TFunction>, new()
    {
        using DisposeScope scope = NewDisposeScope();
        return autograd.SingleTensorFunction<TFunction>.apply(arguments).MoveToOuterDisposeScope();
    }

    /// <summary>Call it in the forward pass, with a tensor like each output.</summary>
    public static void Prepare(autograd.AutogradContext context, params ReadOnlySpan<Tensor> outputs)
    {
        context.set_materialize_grads(false);
        var kinds = new Kind[outputs.Length];
        for (int i = 0; i < kinds.Length; i++) kinds[i] = new Kind(outputs[i].shape, outputs[i].dtype, outputs[i].device);
        context.save_data(nameof(Kind), kinds);
    }

    /// <summary>Returns the gradient that the backward pass has received, or zeros if it is undefined.</summary>
    public static Tensor Materialize(autograd.AutogradContext context, Tensor gradient, int output = 0)
    {
        if (!gradient.IsInvalid) return gradient;
        Kind kind = ((Kind[])context.get_data(nameof(Kind)))[output];
        return zeros(kind.Shape, kind.Type, kind.Device);
    }

    private sealed record Kind(long[] Shape, ScalarType Type, Device Device);
}
