using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.TensorParallelism;

/// <summary>
/// Makes the gradients of replicated (unsharded) parameters bitwise equal on all tensor-parallel ranks, so that the replicas stay equal. A
/// partial gradient, which covers only a rank's slice of the sequence or its attention heads, is summed over the ranks. Any other gradient
/// is copied from rank 0, because the ranks' results may differ by rounding.
/// </summary>
/// <param name="collectives">The collectives of the tensor-parallel ranks.</param>
/// <param name="parameters">The replicated parameters, and whether each one's gradient is partial.</param>
internal sealed class ReplicatedGradients(TensorCollectives collectives, IEnumerable<(Parameter Parameter, bool IsPartial)> parameters)
{
    private readonly Dictionary<Tensor, bool> isPartial =
        parameters.ToDictionary(static entry => (Tensor)entry.Parameter, static entry => entry.IsPartial, ModelParameters.Identity);

    /// <summary>
    /// Synchronizes the replicated parameters among the candidates, with one all-reduce for each dtype. A parameter must have a gradient on
    /// all ranks or on none.
    /// </summary>
    public void Synchronize(IEnumerable<Parameter> candidates)
    {
        using DisposeScope scope = NewDisposeScope();
        IEnumerable<Parameter> replicated = candidates.Where(isPartial.ContainsKey);
        foreach (IGrouping<ScalarType, Parameter> sameType in replicated.GroupBy(static parameter => parameter.dtype))
        {
            var gradients = new List<Tensor>();
            var contributions = new List<Tensor>();
            foreach (Parameter parameter in sameType)
            {
                if (parameter.grad is not { } gradient) continue;
                gradients.Add(gradient);
                // If the other ranks contribute zeros, the sum is a broadcast from rank 0.
                contributions.Add(isPartial[parameter] || collectives.Rank == 0 ? gradient.reshape(-1) : zeros_like(gradient).reshape(-1));
            }

            if (contributions.Count == 0) continue;
            Tensor flat = cat(contributions);
            collectives.AllReduceInPlace(flat);
            long start = 0;
            foreach (Tensor gradient in gradients)
            {
                gradient.copy_(flat.narrow(0, start, gradient.numel()).view(gradient.shape));
                start += gradient.numel();
            }
        }
    }
}
