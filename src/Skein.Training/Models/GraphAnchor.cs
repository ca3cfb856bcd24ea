using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>
/// Gives a custom function one more input, which makes its output part of the graph where its tensor input needs no gradient but its
/// parameters do. Parameters whose gradients are computed elsewhere are no inputs themselves, since the function would have to return
/// gradients for them.
/// </summary>
internal sealed class GraphAnchor : IDisposable
{
    /// <summary>The tensor to pass to the function.</summary>
    public Tensor Input { get; } = zeros(1, requires_grad: true).DetachFromDisposeScope();

    /// <summary>The tensor that the function's backward pass returns for it.</summary>
    public Tensor Gradient { get; } = zeros(1).DetachFromDisposeScope();

    /// <inheritdoc/>
    public void Dispose()
    {
        Input.Dispose();
        Gradient.Dispose();
    }
}
