using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>
/// Makes sparse gradients, as of <c>nn.Embedding(sparse: true)</c>, dense, so that every strategy, optimizer and clipping treats them like
/// any others. That happens after the backward passes or, if the strategy can keep them sparse, just before the update.
/// </summary>
internal static class DenseGradients
{
    /// <summary>Replaces those that an optimizer cannot take. Only SGD without momentum and weight decay changes no other rows.</summary>
    public static void MakeFor(optim.Optimizer optimizer, IReadOnlyList<Parameter> parameters)
    {
        if (optimizer.GetType() != typeof(SGD))
        {
            Make(parameters);
            return;
        }

        foreach (ParamGroup group in optimizer.ParamGroups.Cast<ParamGroup>())
        {
            if (group.Options is not SGD.Options { momentum: 0, weight_decay: 0 }) Make(group.Parameters);
        }
    }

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
