using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// Holds the gradients of a step's earlier micro-batches during its last backward pass, so that a parameter has a gradient only once that
/// pass has reached it. The sums have the same bits as autograd's own. Not thread-safe.
/// </summary>
internal sealed class EarlierGradients
{
    private readonly Dictionary<Parameter, Tensor> held = new(ModelParameters.Identity);

    /// <summary>Moves a parameter's gradient into this store, if it has one.</summary>
    public void SetAside(Parameter parameter)
    {
        if (parameter.grad is not { } gradient) return;
        held.Add(parameter, gradient.DetachFromDisposeScope());
        parameter.grad = null;
    }

    /// <summary>Adds the gradient that was set aside, if any, to the parameter's new one.</summary>
    public void AddBack(Parameter parameter)
    {
        if (!held.Remove(parameter, out Tensor? earlier)) return;
        using (earlier)
        {
            using var noGradient = no_grad();
            using Tensor? latest = parameter.grad;
            // A sparse tensor cannot hold the sum with a dense one, so the sum then goes into the new gradient.
            if (latest is null) parameter.grad = earlier;
            else if (earlier.is_sparse) latest.add_(earlier);
            else parameter.grad = earlier.add_(latest);
        }
    }

    public void AddAllBack()
    {
        foreach (Parameter parameter in held.Keys) AddBack(parameter);
    }
}
