using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// The one rule for sparse gradients, as of <c>nn.Embedding(sparse: true)</c>: they are dense from the end of the backward passes on, so
/// that every strategy, optimizer and clipping treats them like any others.
/// </summary>
internal static class DenseGradients
{
    /// <summary>Replaces those of <paramref name="parameters"/> that are sparse.</summary>
    public static void Make(IEnumerable<Parameter> parameters)
    {
        foreach (Parameter parameter in parameters)
        {
            using Tensor? gradient = parameter.grad;
            if (gradient is not { is_sparse: true }) continue;
            using var noGradient = no_grad();
            using Tensor dense = gradient.to_dense();
            parameter.grad = dense;
        }
    }
}
