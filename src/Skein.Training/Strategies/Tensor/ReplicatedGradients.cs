using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Keeps the gradients of parameters that every rank has whole bitwise the same on all ranks, so that the parameters stay so: of slices of
/// the sequence the sum over the ranks, else that of rank 0. The others' differ from it by rounding at most, but nothing forbids that they
/// do.
/// </summary>
/// <param name="collectives">Of the ranks that have them.</param>
/// <param name="parameters">What has the gradients, and whether each rank's is that of its slice only.</param>
internal sealed class ReplicatedGradients(TensorCollectives collectives, IEnumerable<(Parameter Parameter, bool IsPartial)> parameters)
{
    private readonly Dictionary<Tensor, bool> isPartial =
        parameters.ToDictionary(static entry => (Tensor)entry.Parameter, static entry => entry.IsPartial, ModelParameters.Identity);

    /// <summary>Makes them the same, as far as they are among some parameters. One without a gradient has none on any rank.</summary>
    public void Synchronize(IEnumerable<Parameter> candidates)
    {
        using DisposeScope scope = NewDisposeScope();
        foreach (IGrouping<ScalarType, Parameter> sameType in candidates.Where(isPartial.ContainsKey).GroupBy(static parameter => parameter.dtype))
        {
            var gradients = new List<Tensor>();
            var contributions = new List<Tensor>();
            foreach (Parameter parameter in sameType)
            {
                if (parameter.grad is not { } gradient) continue;
                gradients.Add(gradient);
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
